// A load generator for etcd's gRPC interface. It does what wrk does for HTTP: it keeps a number of
// requests with random keys in flight, and prints one line of results. h2load cannot replace it,
// because h2load repeats one body and does not read grpc-status. grpc-load.ts compiles and runs it.
//
// grpc-load IN_FLIGHT SECONDS WRITE_SHARE PREFIX KEYS VALUE_BYTES BATCH_KEYS VALUES_FILE PORT...

#include <arpa/inet.h>
#include <errno.h>
#include <inttypes.h>
#include <netinet/tcp.h>
#include <nghttp2/nghttp2.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { NODES_MAX = 16, KEY_BYTES_MAX = 128, GRPC_HEAD_BYTES = 5, WINDOW_BYTES = 1 << 30 };

typedef struct {
  uint8_t *bytes;
  size_t length, capacity;
} Buffer;

// One connection to a node. `output` collects frames, so that many of them share a system call.
typedef struct {
  int socket;
  char authority[32];
  nghttp2_session *session;
  Buffer output;
  size_t written;
} Connection;

// One request in flight. It is used again for the next request.
typedef struct {
  Buffer body;
  size_t sent, received;
  bool is_read, is_ok;
  double started;
} Call;

static double write_share;
static const char *prefix;
static uint64_t keys;
static size_t value_bytes, batch_keys;
static Buffer values;

// Latencies in seconds, as an array of doubles.
static Buffer latencies;
static size_t errors, broken;

static void require(bool condition, const char *failure) {
  if (!condition) {
    fprintf(stderr, "grpc-load: %s\n", failure);
    exit(1);
  }
}

static double seconds_of(clockid_t clock) {
  struct timespec time;
  clock_gettime(clock, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

static uint64_t random_below(uint64_t limit) {
  return (((uint64_t)lrand48() << 31) | lrand48()) % limit;
}

static void append(Buffer *buffer, const void *bytes, size_t length) {
  if (buffer->length + length > buffer->capacity) {
    buffer->capacity = 2 * (buffer->length + length);
    buffer->bytes = realloc(buffer->bytes, buffer->capacity);
    require(buffer->bytes != NULL, "out of memory");
  }
  memcpy(buffer->bytes + buffer->length, bytes, length);
  buffer->length += length;
}

// Returns the size of a Protocol Buffers field with `length` bytes of content.
static size_t field_bytes(size_t length) {
  size_t head = 2;
  for (size_t rest = length; rest > 127; rest >>= 7) {
    head++;
  }
  return head + length;
}

// Appends the number and the length of a field. Its content must follow.
static void begin_field(Buffer *buffer, int number, size_t length) {
  uint8_t head[11] = {number << 3 | 2};
  size_t used = 1;
  for (; length > 127; length >>= 7) {
    head[used++] = (length & 127) | 128;
  }
  head[used++] = length;
  append(buffer, head, used);
}

// Appends a RangeRequest or a PutRequest for a random key. Both have the key in field 1.
static void append_operation(Buffer *body, bool is_read) {
  char key[KEY_BYTES_MAX];
  size_t key_bytes = snprintf(key, sizeof key, "%s%" PRIu64, prefix, 1 + random_below(keys));
  if (batch_keys > 0) {
    size_t put_bytes = field_bytes(key_bytes) + field_bytes(value_bytes);
    begin_field(body, 2, field_bytes(put_bytes)); // TxnRequest.success
    begin_field(body, 2, put_bytes);              // RequestOp.request_put
  }
  begin_field(body, 1, key_bytes);
  append(body, key, key_bytes);
  if (!is_read) {
    begin_field(body, 2, value_bytes);
    append(body, values.bytes + random_below(values.length - value_bytes), value_bytes);
  }
}

static ssize_t read_body(nghttp2_session *session, int32_t stream, uint8_t *into, size_t room,
                         uint32_t *flags, nghttp2_data_source *source, void *connection) {
  Call *call = source->ptr;
  size_t length = call->body.length - call->sent;
  if (length <= room) {
    *flags |= NGHTTP2_DATA_FLAG_EOF;
  } else {
    length = room;
  }
  memcpy(into, call->body.bytes + call->sent, length);
  call->sent += length;
  return length;
}

static nghttp2_nv header(const char *name, const char *value) {
  return (nghttp2_nv){(uint8_t *)name, (uint8_t *)value, strlen(name), strlen(value), 0};
}

static void start_call(Connection *connection, Call *call) {
  *call = (Call){.body = call->body, .is_read = batch_keys == 0 && drand48() >= write_share};
  Buffer *body = &call->body;
  body->length = 0;
  append(body, (uint8_t[GRPC_HEAD_BYTES]){0}, GRPC_HEAD_BYTES);
  for (size_t at = 0; at < (batch_keys > 0 ? batch_keys : 1); at++) {
    append_operation(body, call->is_read);
  }
  uint32_t length = htonl(body->length - GRPC_HEAD_BYTES);
  memcpy(body->bytes + 1, &length, sizeof length);
  const char *path = batch_keys > 0  ? "/etcdserverpb.KV/Txn"
                     : call->is_read ? "/etcdserverpb.KV/Range"
                                     : "/etcdserverpb.KV/Put";
  nghttp2_nv headers[] = {
      header(":method", "POST"),
      header(":scheme", "http"),
      header(":path", path),
      header(":authority", connection->authority),
      header("content-type", "application/grpc"),
      header("te", "trailers"),
  };
  nghttp2_data_provider provider = {.source.ptr = call, .read_callback = read_body};
  size_t count = sizeof headers / sizeof *headers;
  call->started = seconds_of(CLOCK_MONOTONIC);
  require(nghttp2_submit_request(connection->session, NULL, headers, count, &provider, call) > 0,
          "the connection takes no more requests");
}

static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name,
                     size_t name_bytes, const uint8_t *text, size_t text_bytes, uint8_t flags,
                     void *connection) {
  Call *call = nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);
  if (call != NULL && strcmp((const char *)name, "grpc-status") == 0) {
    call->is_ok = strcmp((const char *)text, "0") == 0;
  }
  if (errors == 0 && text_bytes > 0 && strcmp((const char *)name, "grpc-message") == 0) {
    fprintf(stderr, "grpc-load: %s\n", text);
  }
  return 0;
}

static int on_data(nghttp2_session *session, uint8_t flags, int32_t stream, const uint8_t *bytes,
                   size_t length, void *connection) {
  Call *call = nghttp2_session_get_stream_user_data(session, stream);
  call->received += length;
  return 0;
}

// Counts a call, and starts the next one. etcd answers the read of a missing key with status 0, so
// a read has only succeeded if its answer is long enough to contain a value.
static int on_close(nghttp2_session *session, int32_t stream, uint32_t error, void *connection) {
  Call *call = nghttp2_session_get_stream_user_data(session, stream);
  double latency = seconds_of(CLOCK_MONOTONIC) - call->started;
  append(&latencies, &latency, sizeof latency);
  if (!call->is_ok || call->received <= (call->is_read ? value_bytes : GRPC_HEAD_BYTES)) {
    errors++;
    broken += error != NGHTTP2_NO_ERROR;
  }
  start_call(connection, call);
  return 0;
}

static void open_connection(Connection *connection, int port, int calls) {
  struct sockaddr_in address = {
      .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
  connection->socket = socket(AF_INET, SOCK_STREAM, 0);
  require(connect(connection->socket, (struct sockaddr *)&address, sizeof address) == 0,
          "cannot connect to etcd");
  setsockopt(connection->socket, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
  snprintf(connection->authority, sizeof connection->authority, "127.0.0.1:%d", port);

  nghttp2_session_callbacks *callbacks;
  require(nghttp2_session_callbacks_new(&callbacks) == 0, "out of memory");
  nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header);
  nghttp2_session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_data);
  nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_close);
  require(nghttp2_session_client_new(&connection->session, callbacks, connection) == 0,
          "out of memory");
  nghttp2_session_callbacks_del(callbacks);

  // With large windows, the generator never delays an answer.
  nghttp2_settings_entry window = {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_BYTES};
  nghttp2_submit_settings(connection->session, NGHTTP2_FLAG_NONE, &window, 1);
  nghttp2_session_set_local_window_size(connection->session, NGHTTP2_FLAG_NONE, 0, WINDOW_BYTES);
  Call *all = calloc(calls, sizeof(Call));
  require(all != NULL, "out of memory");
  for (int at = 0; at < calls; at++) {
    start_call(connection, &all[at]);
  }
}

// Sends as many frames as the socket takes. Returns whether some are left.
static bool send_frames(Connection *connection) {
  Buffer *output = &connection->output;
  if (connection->written == output->length) {
    connection->written = output->length = 0;
    const uint8_t *frame;
    ssize_t length;
    while ((length = nghttp2_session_mem_send(connection->session, &frame)) > 0) {
      append(output, frame, length);
    }
    require(length == 0, "cannot encode a frame");
  }
  if (output->length == 0) {
    return false;
  }
  ssize_t sent = send(connection->socket, output->bytes + connection->written,
                      output->length - connection->written, MSG_DONTWAIT | MSG_NOSIGNAL);
  require(sent >= 0 || errno == EAGAIN, "etcd has closed a connection");
  connection->written += sent > 0 ? sent : 0;
  return connection->written < output->length || nghttp2_session_want_write(connection->session);
}

static void receive_frames(Connection *connection) {
  static uint8_t input[1 << 18];
  ssize_t length = recv(connection->socket, input, sizeof input, 0);
  require(length > 0, "etcd has closed a connection");
  require(nghttp2_session_mem_recv(connection->session, input, length) == length,
          "the answer is not HTTP/2");
}

static void read_values(const char *path) {
  FILE *file = fopen(path, "rb");
  require(file != NULL, "cannot open the file of values");
  uint8_t chunk[1 << 16];
  for (size_t length; (length = fread(chunk, 1, sizeof chunk, file)) > 0;) {
    append(&values, chunk, length);
  }
  fclose(file);
  require(values.length > value_bytes, "the file of values is shorter than a value");
}

static int compare_doubles(const void *a, const void *b) {
  return (*(double *)a > *(double *)b) - (*(double *)a < *(double *)b);
}

static void print_result(double seconds, double cpu_seconds) {
  size_t requests = latencies.length / sizeof(double);
  require(requests > 0, "etcd has not answered any request");
  double *sorted = (double *)latencies.bytes;
  qsort(sorted, requests, sizeof(double), compare_doubles);
  printf("RESULT {\"requestsPerSecond\":%.1f,\"p50Ms\":%.3f,\"p99Ms\":%.3f,\"maxMs\":%.3f,"
         "\"requests\":%zu,\"errors\":%zu,\"refused\":0,\"broken\":%zu,\"generatorCores\":%.3f}\n",
         (requests - errors) / seconds, 1000 * sorted[requests / 2],
         1000 * sorted[requests * 99 / 100], 1000 * sorted[requests - 1], requests, errors, broken,
         cpu_seconds / seconds);
}

int main(int count, char **arguments) {
  int nodes = count - 9;
  require(nodes > 0 && nodes <= NODES_MAX, "wrong number of arguments");
  int in_flight = atoi(arguments[1]);
  double seconds = atof(arguments[2]);
  write_share = atof(arguments[3]);
  prefix = arguments[4];
  keys = strtoull(arguments[5], NULL, 10);
  value_bytes = strtoull(arguments[6], NULL, 10);
  batch_keys = strtoull(arguments[7], NULL, 10);
  require(in_flight > 0 && keys > 0 && strlen(prefix) < KEY_BYTES_MAX - 21, "wrong arguments");
  read_values(arguments[8]);
  srand48(time(NULL) ^ ((long)getpid() << 12));

  // Like wrk, give every node the same number of requests, and drop the remainder.
  nodes = in_flight < nodes ? in_flight : nodes;
  static Connection connections[NODES_MAX];
  double end = seconds_of(CLOCK_MONOTONIC) + seconds;
  for (int at = 0; at < nodes; at++) {
    open_connection(&connections[at], atoi(arguments[9 + at]), in_flight / nodes);
  }
  for (double left; (left = end - seconds_of(CLOCK_MONOTONIC)) > 0;) {
    struct pollfd sockets[NODES_MAX];
    for (int at = 0; at < nodes; at++) {
      short events = send_frames(&connections[at]) ? POLLIN | POLLOUT : POLLIN;
      sockets[at] = (struct pollfd){.fd = connections[at].socket, .events = events};
    }
    poll(sockets, nodes, 1000 * left + 1);
    for (int at = 0; at < nodes; at++) {
      if (sockets[at].revents & ~POLLOUT) {
        receive_frames(&connections[at]);
      }
    }
  }
  print_result(seconds, seconds_of(CLOCK_PROCESS_CPUTIME_ID));
  return 0;
}
