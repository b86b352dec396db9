export { Type } from "../../../../cluster/documents/schema.ts";
