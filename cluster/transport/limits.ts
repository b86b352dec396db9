import type { ChannelOptions } from "@grpc/grpc-js";

const KiB = 1024;
const MiB = 1024 * KiB;

/** Limits that a node uses unless its options set others. */
export const defaultLimits = {
  /** Maximum size of a received message. gRPC refuses a larger message and ends the stream. */
  receiveBytesMax: 16 * MiB,
  /**
   * Maximum size of a sent frame. A larger frame is split. A single message, request or response
   * above this size is not sent. Must be less than `receiveBytesMax`.
   */
  frameBytesMax: 15 * MiB,
  /** Maximum number of bytes that wait to be sent to one peer. Further frames are dropped. */
  queueBytesMax: 64 * MiB,
  /**
   * HTTP/2 flow-control window of each connection for frames: the number of bytes that can be
   * in flight before the receiver has read any of them.
   */
  windowBytes: 4 * MiB,
  snapshotChunkBytesMax: 256 * KiB,
  /** Maximum number of snapshots received at once. The senders of further ones retry later. */
  snapshotReceivesMax: 2,
  /** Time without progress after which the sender or the receiver aborts a snapshot. */
  snapshotStallMs: 30_000,
  probeTimeoutMs: 1_000,
  handshakeTimeoutMs: 2_000,
  /** Maximum number of connections that are not authenticated yet. See peer-listener.ts. */
  strangersMax: 1_000,
  /** Maximum number of all connections to the peer port. Must be larger than `strangersMax`. */
  acceptedMax: 1_500,
  /**
   * Interval of the HTTP/2 pings that check a connection. If an answer takes longer than
   * `keepaliveTimeoutMs`, the connection is closed.
   */
  keepaliveMs: 10_000,
  keepaliveTimeoutMs: 5_000,
  /** Interval of the probes that check a silent connection. See stall-check.ts. */
  stallProbeMs: 250,
  /** Limits of the random pause between two attempts to connect to a peer. */
  backoffMinMs: 100,
  backoffMaxMs: 500,
  /**
   * Time after which a broken connection is reported as `lost`, unless a probe has shown earlier
   * that the peer's process is `gone`.
   */
  evidenceMs: 100,
  /** Maximum time for sending the goodbye of a stream before the connection is cut. */
  closeMs: 250,
};

/** Limits of the transport. Every queue, wait and retry is bounded by one of them. */
export type TransportLimits = Readonly<typeof defaultLimits>;

/** Returns gRPC's own settings. They let each new channel open a connection of its own. */
export function channelOptions(limits: TransportLimits): ChannelOptions {
  return {
    "grpc.keepalive_time_ms": limits.keepaliveMs,
    "grpc.keepalive_timeout_ms": limits.keepaliveTimeoutMs,
    "grpc.keepalive_permit_without_calls": 1,
    "grpc.initial_reconnect_backoff_ms": limits.backoffMinMs,
    "grpc.max_reconnect_backoff_ms": limits.backoffMaxMs,
    "grpc.max_receive_message_length": limits.receiveBytesMax,
    "grpc.max_send_message_length": limits.receiveBytesMax,
    "grpc-node.flow_control_window": limits.windowBytes,
    "grpc.use_local_subchannel_pool": 1,
    "grpc.enable_http_proxy": 0,
    "grpc.enable_retries": 0,
    "grpc.service_config_disable_resolution": 1,
    "grpc.enable_channelz": 0,
  };
}
