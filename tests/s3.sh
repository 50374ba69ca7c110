# Sourced by the scripts that run SeaweedFS, an S3 server, in a network namespace of its own.
# shellcheck shell=bash disable=SC2034

# With these arguments, `weed` stores its data in the working directory, and serves S3 on port 8333 of the loopback interface.
# It takes its key from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
s3_server_arguments=(-logtostderr=true server -dir=. -ip=127.0.0.1 -master.telemetry=false -master.peers=none
  -master.volumeSizeLimitMB=1024 -volume.max=64 -volume.minFreeSpace=0 -filer.localSocket=filer.sock
  -s3 -s3.iam=false -s3.port.iceberg=0 -s3.localSocket=s3.sock)

# Append `--user KEY:SECRET` and the bucket's URL.
s3_create_bucket=(curl --silent --fail --max-time 30 --noproxy '*' --request PUT --aws-sigv4 aws:amz:us-east-1:s3
  --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD')

# s3_certificate DIRECTORY HOST: writes server.pem and key.pem, and ca.pem of the private CA that issued them.
s3_certificate() {
  local request=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1)
  {
    "${request[@]}" -subj /CN=Storage -keyout "$1/ca.key" -out "$1/ca.pem" &&
      "${request[@]}" -subj "/CN=$2" -CA "$1/ca.pem" -CAkey "$1/ca.key" -keyout "$1/key.pem" -out "$1/server.pem" \
        -addext "subjectAltName=DNS:$2" -addext basicConstraints=CA:false
  } 2>"$1/openssl.log" || die "$(cat "$1/openssl.log")"
}
