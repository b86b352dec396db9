export { runWell } from "../../support/run.ts";
