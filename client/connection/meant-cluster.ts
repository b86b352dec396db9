import type { Endpoints } from "./nodes/endpoints.ts";
import {
  answerWithBody,
  ConnectError,
  type HttpAnswer,
  type HttpRequest,
} from "./transport/transport.ts";
import { headerNames } from "./http/wire.ts";
import { problemOf } from "./failed-attempt.ts";

/**
 * Sends a request so that only the cluster that is meant can serve it. The node of another cluster
 * counts like a closed port, and the call tries the next address.
 */
export function sendToMeantCluster<Request extends Pick<HttpRequest, "url" | "headers">>(
  endpoints: Pick<Endpoints, "clusterFor" | "metStranger">,
  request: Request,
  send: (request: Request) => Promise<HttpAnswer>,
): Promise<HttpAnswer> {
  const clusterId = endpoints.clusterFor(request.url);
  if (clusterId === null || headerNames.clusterId in request.headers) {
    return send(request);
  }
  const headers = { ...request.headers, [headerNames.clusterId]: clusterId };
  return send({ ...request, headers }).then(async (answer) => {
    if (answer.status !== 409) {
      return answer;
    }
    const body = await answer.bytes();
    if (problemOf(body)?.["code"] !== "wrong_cluster") {
      return answerWithBody(answer, body);
    }
    endpoints.metStranger();
    throw new ConnectError("another cluster has taken this address");
  });
}
