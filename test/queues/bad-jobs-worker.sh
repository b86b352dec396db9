# The command of `flotilla work` in bad-jobs.ts.
read -r number kind
echo "$number"
case $kind in
kills) kill -9 $PPID; exit 1 ;;
fails) echo "bad job" >&2; exit 3 ;;
esac
# Like the clients, it repeats the request until a node has decided.
while :; do
  status=$(curl -s --noproxy '*' -m 5 -o /dev/null -w '%{http_code}' "$PROXY_URL/v1/txn" \
    -H "Authorization: Bearer $(cat "$JWT_FILE")" \
    -H "Flotilla-Fence: $FLOTILLA_JOB=$FLOTILLA_LOCK_TOKEN" \
    -H "Idempotency-Key: $number-$FLOTILLA_LOCK_TOKEN" \
    -d '{"success": [{"op": "delete", "key": "'"$FLOTILLA_JOB"'"},
      {"op": "increment", "key": "count/'"$number"'"}]}')
  case $status in
  200) exit 0 ;;
  000 | 401 | 429 | 5??) sleep 0.2 ;;
  *) echo "the status is $status" >&2; exit 1 ;;
  esac
done
