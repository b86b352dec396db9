/** The reason to stop a node whose data directory has lost a file. */
export class LostFile extends Error {
  override readonly name = "LostFile";
  /** Whether a start would not find this node's directory, and so could begin with a new one. */
  readonly isFinal: boolean;

  constructor(path: string, directory: string, isFinal: boolean) {
    const step = isFinal
      ? `Put ${directory} back before you start the node again`
      : "Start the node again, and keep clean-ups away from its data directory";
    super(
      `${path} was deleted, moved or replaced while the node ran, so a restart could lose further writes. ` +
        `${step}: see docs/damaged-disks.md#files-were-deleted`,
    );
    this.isFinal = isFinal;
  }
}
