/** What all steps of one release share. */
export interface Release {
  readonly version: string;
  readonly commit: string;
  /** A new clone of that commit. */
  readonly source: string;
  /** The folder that receives the files of the release. */
  readonly out: string;
  /** A temporary folder for trial installations. */
  readonly scratch: string;
}
