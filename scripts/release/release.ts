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
  /** The https address of the repository, which the packages and the image name. */
  readonly repository?: string | undefined;
  /** The name under which the image will be pushed, without a tag. The chart names it. */
  readonly image?: string | undefined;
}
