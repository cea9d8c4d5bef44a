# Sends a large NDJSON file in parts, each with its own Idempotency-Key. If it fails, run it again with the same arguments.
#
#   sh upload.sh sales.ndjson sales-2026-03-02 http://account-1@127.0.0.1:8080/sales
#
# - Name the account in the URL, because the script keeps its progress by URL. The password belongs in ~/.netrc.
# - Delete the progress folder only if a restore of the server has lost confirmed parts. Otherwise, the parts that
#   retention has deleted are stored twice.
# - After a 400, correct that part, and leave the file unchanged. After a 413, raise the server's maxBytes.
set -eu
file=$1 id=$2 url=$3
[ -f "$file" ] || { echo "$file is not a regular file" >&2; exit 1; }
parts="parts of $id $(echo "$id $url" | cat - "$file" | cksum)"
if [ ! -d "$parts" ]; then
  mkdir -p "$parts.new"
  split -a 4 -l 2000 "$file" "$parts.new/" # Lower 2000 if lines exceed 500 bytes.
  mv "$parts.new" "$parts"
fi
[ -n "$(ls "$parts")" ] || echo "Nothing was sent. If a restore of the server has lost this upload, delete '$parts' and run this again." >&2
for part in $(ls "$parts"); do
  status=$(curl -sS --netrc-optional -o "$parts/.answer" -w '%{http_code}' -m 90 --retry 60 --retry-delay 1 --retry-all-errors \
    -H "Idempotency-Key: $id/$part" -H 'Content-Type: application/x-ndjson' --data-binary "@$parts/$part" "$url")
  [ "$status" = 200 ] || { echo "$parts/$part: $status $(cat "$parts/.answer")" >&2; exit 1; }
  rm "$parts/$part"
done
