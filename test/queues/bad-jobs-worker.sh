# The command of `flotilla work` in bad-jobs.ts.
read -r number kind
echo "$number"
case $kind in
kills) kill -9 $PPID; exit 1 ;;
fails) echo "bad job" >&2; exit 3 ;;
esac
for url in $(echo "$FLOTILLA_ENDPOINTS" | tr , ' '); do
  curl -fsS --noproxy '*' -m 5 -o /dev/null "$url/v1/txn" \
    -H "Flotilla-Fence: $FLOTILLA_JOB=$FLOTILLA_LOCK_TOKEN" \
    -H "Idempotency-Key: $number-$FLOTILLA_LOCK_TOKEN" \
    -d '{"success": [{"op": "delete", "key": "'"$FLOTILLA_JOB"'"},
      {"op": "increment", "key": "count/'"$number"'"}]}' && exit 0
done
exit 1
