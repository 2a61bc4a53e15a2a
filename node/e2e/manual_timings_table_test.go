package e2e

// timingPrelude begins each command of the table. $N is the size, $P begins the names of all objects on Docker, and
// $P:base is an image with BusyBox. The test defines cli as ovnd or as docker.
const timingPrelude = `
api() { curl -fsS --unix-socket "${DOCKER_HOST#unix://}" -H Content-Type:application/json "$@"; }
each() { for i in $(seq $N); do eval "$1"; done; }
posts() { # with one connection
	for i in $(seq $N); do
		printf '%s\n' next fail "unix-socket ${DOCKER_HOST#unix://}" "url http://e/$1" "json {\"Name\":\"$P-$i\",$2}"
	done | tail -n +2 | curl -sS --fail-early -K -
}
names() { seq -f "$P-%g" $N; }
await() { until eval "$1"; do sleep 0.02; done; }
run() { cli container run --pull never "$@"; }
serve() { cli service create -q --network net --stop-grace-period 1s "$@"; }
on() { ovnd --state-dir "$HOME/$1" "${@:2}"; }
files() { rm -rf d; mkdir d; head -c $((N * 1000)) /dev/urandom | split -a 5 -b 1000 - d/; }
services() { echo services:; each "echo \"  s\$i: {$1}\""; }
LINES_OF="yes 'level=info msg=\"served a request\" path=/index.html status=200' | head -n $N"
IDLE="trap exit TERM; sleep 3600 & wait"
`

// timingSetUp runs once on the manager. Its tasks c1.1 and c2.1 serve their directory /v on the nodes n1 and n2.
const timingSetUp = `
ovnd network create --attachable net; ovnd invite create -q guests --network net >invitation
for i in 1 2; do serve --name c$i --update-monitor 1ms --constraint node.hostname==n$i --mount src=v$i,dst=/v -p 808$i:80 $P:base httpd -f -h /v; done
ovnd exec c2.1 sh -c 'echo page >/v/index.html'`

// timingTable has the features of docs/reference/timings.md. The steps of a group run in order, and leave nothing behind.
// A step without a name is not timed.
var timingTable = []timingGroup{
	{"containers", 1, everywhere, []timingStep{
		{"`container run --rm`", `each 'run --rm $P:base true'`},
		{"`container run -d`", `each 'run -d --name $P-$i $P:base sh -c "$IDLE"'`},
		{"`ps`", `cli ps`},
		{"`inspect`", `cli inspect $(names)`},
		{"`exec`", `each 'cli exec $P-$i true'`},
		{"`container stats --no-stream`", `cli container stats --no-stream $(names)`},
		{"`stop`", `cli stop $(names)`},
		{"`container rm`", `cli container rm $(names)`},
	}},
	{"containers", 10, bothEngines, []timingStep{
		{"API: create", `api -d "{\"Image\":\"$P:base\",\"Cmd\":[\"true\"]}" "http://e/containers/create?name=$P-[1-$N]"`},
		{"API: list", `api 'http://e/containers/json?all=1'`},
		{"API: delete", `api -X DELETE "http://e/containers/$P-[1-$N]"`},
	}},
	{"Compose services", 1, bothEngines, []timingStep{
		{"", `services "image: '$P:base', pull_policy: never, command: [sh, -c, '$IDLE']" >compose.yml`},
		{"`compose up -d --wait`", `ovnd compose -p $P up -d --wait`},
		{"`compose up -d`, unchanged", `ovnd compose -p $P up -d`},
		{"`compose logs`", `ovnd compose -p $P logs`},
		{"`compose down`", `ovnd compose -p $P down`},
	}},
	{"MB", 10, everywhere, []timingStep{
		{"", `head -c ${N}M /dev/urandom >data; run -d --name $P-1 $P:base sleep 3600`},
		{"`exec -i cat`", `cli exec -i $P-1 cat <data | cmp - data`},
		{"`container run -i cat`", `run -i --rm $P:base cat <data | cmp - data`},
		{"`container cp`", `cli container cp data $P-1:/data`},
		{"`container commit`", `cli container commit $P-1 $P:made`},
		{"`image save`", `cli image save -o image.tar $P:made`},
		{"", `cli container rm -f $P-1; cli image rm $P:made`},
		{"`image load`", `cli image load -i image.tar`},
		{"", `cli image rm $P:made`},
	}},
	{"MB", 10, nodeOnly, []timingStep{
		{"", `head -c ${N}M /dev/urandom >data; ovnd container cp data c2.1:/v/data`},
		{"`exec -i cat`, other node", `ovnd exec -i c2.1 cat <data | cmp - data`},
		{"published port, other node", `curl -fsS 127.0.0.2:8082/data`},
		{"ovnet: download", `OVND_JOIN_TOKEN=$(cat invitation) fetch http://c2/data`},
		{"", `ovnd exec c2.1 rm /v/data`},
	}},
	{"lines", 10_000, everywhere, []timingStep{
		{"`container run`, output", `run --name $P-1 $P:base sh -c "$LINES_OF" | cat`},
		{"`logs`", `[ $(cli logs $P-1 | wc -l) = $N ]`},
		{"`logs --tail 10`", `cli logs --tail 10 $P-1`},
		{"", `cli container rm $P-1`},
	}},
	{"lines", 10_000, bothCLIs, []timingStep{
		{"", `serve -d --name l_l -l com.docker.stack.namespace=l --constraint node.hostname==n2 $P:base sh -c "$LINES_OF; echo end; $IDLE"`},
		{"", `await '[ "$(ovnd logs --tail 1 l_l.1)" = end ]'`},
		{"`service logs`, other node", `[ $(cli service logs l_l | wc -l) = $((N + 1)) ]`},
		{"`stack logs`", `[ $(ovnd stack logs l | wc -l) = $((N + 1)) ]`},
		{"", `cli service rm l_l`},
	}},
	{"files", 200, everywhere, []timingStep{
		{"", `files; printf "FROM $P:base\nCOPY . /d\nRUN true\n" >d/Dockerfile; cli container create --pull never --name $P-1 $P:base true`},
		{"`container cp`", `cli container cp d $P-1:/d`},
		{"`container export`", `cli container export -o image.tar $P-1`},
		{"`image import`", `cli image import image.tar $P:imported`},
		{"`build`", `cli build --no-cache -t $P:made d`},
		{"`build`, unchanged", `cli build -t $P:made d`},
		{"", `cli container rm $P-1; cli image rm $P:made $P:imported`},
	}},
	{"files", 200, nodeOnly, []timingStep{
		{"", `files; ovnd container cp d c1.1:/v/d`},
		{"`swarm backup`", `ovnd swarm backup --volume v1 backup.tgz`},
		{"", `ovnd exec c1.1 rm -r /v/d; rm backup.tgz`},
	}},
	{"volumes", 20, bothEngines, []timingStep{
		{"API: create", `posts volumes/create '"Labels":{}'`},
		{"`volume ls`", `cli volume ls`},
		{"`volume rm`", `cli volume rm $(names)`},
	}},
	{"bridges", 2, everywhere, []timingStep{
		{"`network create`", `each 'cli network create -d bridge $P-$i'`},
		{"`network rm`", `cli network rm $(names)`},
	}},
	{"networks", 100, nodeOnly, []timingStep{
		{"API: create", `posts networks/create '"Driver":"overlay"'`},
		{"`network ls`", `cli network ls`},
		{"`network inspect` of one", `cli network inspect net`},
		{"`run -- true` on one", `ovnd run --network net -- true`},
		{"`network rm`", `cli network rm $(names)`},
	}},
	{"secrets", 20, nodeOnly, []timingStep{
		{"API: create", `posts secrets/create '"Data":"c2VjcmV0"'`},
		{"`secret rm`", `cli secret rm $(names)`},
	}},
	{"tasks", 3, nodeOnly, []timingStep{
		{"`service create`", `serve --name web --replicas $N ovnd/whoami`},
		{"`service ps`", `ovnd service ps web`},
		{"`service update`, a label", `ovnd service update -q --label-add a=b web`},
		{"`status`", `ovnd status`},
		{"`top --no-stream`", `ovnd top --no-stream`},
		{"`check`", `ovnd check web web:80`},
		{"`flows`", `ovnd flows`},
		{"`fault -- true`", `ovnd fault c1 web --delay 10ms -- true`},
		{"API: metrics", `api http://e/metrics`},
		{"`service scale` to 0", `ovnd service scale -d web=0; await '[ -z "$(ovnd service ps -q web)" ]'`},
		{"", `ovnd service rm web`},
	}},
	{"services", 2, nodeOnly, []timingStep{
		{"", `services "image: ovnd/whoami" >stack.yml`},
		{"`stack deploy`", `ovnd stack deploy --detach=false -c stack.yml s`},
		{"`stack deploy`, unchanged", `ovnd stack deploy --detach=false -c stack.yml s`},
		{"`service ls`", `ovnd service ls`},
		{"`stack rm`", `ovnd stack rm --detach=false s`},
	}},
	{"guests", 1, nodeOnly, []timingStep{
		{"ovnet: join and fetch", `each 'OVND_JOIN_TOKEN=$(cat invitation) fetch http://c2'`},
		{"`up --join`", `each 'on g$i up --join-token-file invitation'`},
		{"`down`", `each 'on g$i down; rm -r g$i'`},
	}},
	{"nodes", 1, nodeOnly, []timingStep{
		{"`test -- true`", `ovnd test --nodes $N -- true`},
		{"", `on m up --advertise-addr 127.0.1.100; on m swarm join-token -q worker >token`},
		{"`up --join`", `each 'on w$i up --advertise-addr 127.0.1.$i --join-token-file token 127.0.1.100:2377'`},
		{"`down`", `each 'on w$i down'`},
		{"", `on m down; rm -r m; each 'rm -r w$i'`},
	}},
}

// timingCleanUp removes what a failed step may have left, on Docker above all.
const timingCleanUp = `set +e
for state in m w[0-9]* g[0-9]*; do [ -d $state ] && on $state down; done
cli container rm -f $(cli ps -aq -f name=$P)
cli network rm $(cli network ls -q -f name=$P)
cli volume rm $(cli volume ls -q -f name=$P)
cli image rm -f $P:made $P:imported $P:base
true`
