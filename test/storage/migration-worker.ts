import { flushCompileCache } from "node:module";
import { NodeId } from "../../cluster/types.ts";
import { DataDirectory } from "../../storage/directory/data-directory.ts";
import { DatabaseLogStore } from "../../storage/log/database-log-store.ts";

// A killed process does not save its compiled code, so the next one would compile it all again.
flushCompileCache();

// Opens and recovers the directory in the first argument, as the node in the second argument.
const [path = "", node = ""] = process.argv.slice(2);
const directory = await DataDirectory.open({ path, nodeId: NodeId(node), clusterId: null });
await new DatabaseLogStore(directory.databases, directory.turnMarker).recover();
await directory.close();
