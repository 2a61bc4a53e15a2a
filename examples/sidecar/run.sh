# A sidecar makes a web server on localhost an instance of a service. Run it with: sh run.sh
set -eu
dir=$(mktemp -d)
server() { ovnd --state-dir "$dir/server" "$@"; }
pod() { ovnd --state-dir "$dir/pod" "$@"; }

# The application knows nothing of ovnd.
python3 -m http.server --bind 127.0.0.1 --directory site 3000 &
app=$!
trap 'set +e; kill $app; pod down; server down; rm -r "$dir"' EXIT

# On the server: a service without tasks, and an invitation for its sidecars.
server up --advertise-addr 127.0.0.2 >/dev/null
server network create my_net
server service create --detach --sidecar --name app --network my_net -p 8081:80
token=$(server invite create -q pods --network my_net --service app)

# Beside the application. In a container this needs no capability.
pod up --ephemeral --join "$token" --service app=3000

curl -fs --noproxy '*' --retry 8 --retry-all-errors http://127.0.0.2:8081/
server service ps app
