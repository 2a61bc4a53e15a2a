package e2e

import (
	"fmt"
	"io"
	"runtime"
	"strings"
	"testing"

	"github.com/creack/pty"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// namesFile has a database with two replicas, and clients. It takes the address of a name server outside.
const namesFile = `name: shop
x-app: &app {image: "team/app:1", stop_grace_period: 0s, dns: [%s]}
services:
  db: {<<: *app, scale: 2, networks: [default, wide]}
  api: {<<: *app, container_name: front, labels: {ovnd.egress: "a.test:7001"}}
  side: {<<: *app, dns: [], network_mode: "service:api", command: [sleep, "1000"]}
  job: {<<: *app, profiles: [later], entrypoint: [sh, -c], command: [exit 7]}
  ruled: {<<: *app, profiles: [later], labels: {ovnd.allow.80: api}}
networks:
  wide: {name: wide, driver: overlay, attachable: true}
`

// TestComposeNames uses the network's features by the names of a Compose file.
func TestComposeNames(t *testing.T) {
	t.Parallel()
	lab.Program(t, "curl") // for the image
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	outside := startOutsideHost(t, hosts[2], addrs[2])
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	n.env = append(n.env, "COMPOSE_FILE="+readableFile(t, "compose.yml", fmt.Sprintf(namesFile, outside.addr)))
	n.must("compose", "up", "-d")
	fetch := func() { n.waitSucceeds("exec", "front", "curl", "-fsS", "shop-db-1", "shop-db-2") }
	fetch()

	n.wantResult(n.run("fault", "job", "db", "--cut", "--", "true"), 125, `ovnd compose create job`)
	n.wantResult(n.run("fault", "test", "db", "--cut", "--", "true"), 125, `run "ovnd test -c`)
	n.wantResult(n.run("fault", "side", "db", "--cut", "--", "true"), 125, `side uses the network of another container`)
	n.wantResult(n.run("compose", "up", "--exit-code-from", "job", "job"), 7)
	n.wantResult(n.run("compose", "create", "ruled"), 1, `ovnd.allow.80.* protects nothing`)

	// A reset needs no timeout to be seen.
	const both = `curl -s shop-db-1 >/dev/null; first=$?; curl -s shop-db-2 >/dev/null; echo "curl $first $?"`
	n.wantResult(n.run("fault", "api", "db:80", "--reset", "--", n.exe, "exec", "front", "sh", "-c", both), 0, `^curl 7 7$`)
	n.wantResult(n.run("fault", "shop_api", "shop-db-2", "--reset", "--", n.exe, "exec", "front", "sh", "-c", both), 0, `^curl 0 7$`)
	n.wantResult(n.run("fault", "job", "db", "--reset", "--", n.exe, "compose", "run", "--rm", "-T", "job", both), 0, `^curl 7 7$`)
	n.wantResult(n.run("fault", "api", outside.addr, "--reset", "--", n.exe, "check", "api", "a.test:7001"), 1, `fault`)

	n.waitChecks("api db:80", `ok +port`)
	n.waitChecks("api shop_db:80", `fail +name`, `Did you mean db`)
	n.waitChecks("api job:80", `fail +name .*shop-job-1 is not running`)
	n.waitChecks("api a.test:7001", `ok +port`)
	n.waitChecks("shop_api b.test:7001", `fail +rules .*ovnd.egress`)
	for _, from := range []string{"api", "shop_api", "front", "container:front"} {
		n.waitMentions("shop_api shop_db 80 ok\n", "flows", "--from", from, "--to", "db", "--format", "{{.From}} {{.To}} {{.Port}} {{.VerdictText}}")
	}
	n.waitMentions("shop_job", "flows", "--to", "shop-db-2") // its one-off container is gone
	n.captureFour("db", fetch)
	n.waitUI(`"id":"compose/shop_db","name":"shop_db","image":"","running":2`, `"name":"shop_api","kind":"service"`, `"sealing":"one node"`)

	// Another node knows the service too: it names the flows of its clients.
	worker := newNode(t, hosts[1], "n2", addrs[1]).up(n.joinArgs()...)
	worker.waitSucceeds("run", "--network", "wide", "--", "curl", "-fsS", "--noproxy", "*", "db")
	worker.waitMentions("shop_db", "flows", "--to", "db")

	n.must("compose", "-p", "other", "create", "db")
	n.wantResult(n.run("fault", "api", "db", "--cut", "--", "true"), 125, `db is in the stacks other and shop: .* other_db`)
	n.wantResult(n.run("check", "db", "api:80"), 1, `name one of other_db, shop_db`)
	n.wantResult(n.run("capture", "db"), 1, `name one of other_db, shop_db`)
}

// TestComposeUnderTestEgress gives the list of `ovnd test` to the containers that its command starts.
func TestComposeUnderTestEgress(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	outside := startOutsideHost(t, hosts[2], addrs[2])
	n := newNode(t, hosts[0], "t", "")
	n.env = []string{"TMPDIR=" + n.home(), "XDG_CACHE_HOME=", "COMPOSE_FILE=" + readableFile(t, "compose.yml", fmt.Sprintf(namesFile, outside.addr))}
	run := func(options ...string) result {
		const lookups = `for name in a.test. b.test.; do getent ahostsv4 $name >/dev/null; echo "$name $?"; done`
		args := append([]string{"test", "--load", saveImage(t, "team/app:1", runtime.GOARCH)}, options...)
		return n.run(append(args, "--", n.exe, "compose", "run", "--rm", "-T", "job", lookups)...)
	}
	n.wantTest(run("--egress", "audit"), 0, `^b.test. 0$`, `--egress 'a.test,b.test'`)
	n.wantTest(run("--egress", "a.test", "--keep-api"), 0, `^a.test. 0$`, `^b.test. 2$`, `denied b.test for shop_job`)
}

// unstartedFile has a job that ends at once. Some services are still starting then, and one will never start.
const unstartedFile = `name: job
x-app: &app {image: "team/app:1", stop_grace_period: 0s, entrypoint: [sleep, "1000"]}
services:
  job: {<<: *app, entrypoint: [sh, -c, "exit 7"]}
  slow: {<<: *app, healthcheck: {test: [CMD, "false"], interval: 1s, retries: 1000}}
  waiting: {<<: *app, depends_on: {slow: {condition: service_healthy}}}
  side: {<<: *app, network_mode: "service:job", profiles: [side], scale: 3}
`

// TestComposeUpEndsWithUnstartedServices: Compose must not wait for the end of a container that it has never started.
func TestComposeUpEndsWithUnstartedServices(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	n.env = append(n.env, "COMPOSE_FILE="+readableFile(t, "compose.yml", unstartedFile))
	n.wantResult(n.run("compose", "up", "--exit-code-from", "job"), 7)
	n.waitPrints("", "container", "ls", "-q")
	// As with Docker, a start may fail before Compose learns of the job's end.
	if r := n.run("compose", "--profile", "side", "up", "--exit-code-from", "job"); r.code != 7 && r.code != 1 {
		t.Errorf("with services on the job's network: %+v", r)
	}
}

// On a terminal, up shows its menu below the first line of output.
func TestComposeUpHasMenu(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	const file = `{name: menu, services: {a: {image: "team/app:1", command: [sh, -c, "echo hello; sleep 600"], stop_grace_period: 0s}}}`
	n.env = append(n.env, "TERM=xterm", "COMPOSE_FILE="+readableFile(t, "compose.yml", file))
	up := n.command(t.Context(), "compose", "up")
	screen, err := pty.StartWithSize(up, &pty.Winsize{Rows: 40, Cols: 160})
	if err != nil {
		t.Fatal(err)
	}
	defer screen.Close()
	var seen lockedBuffer
	go io.Copy(&seen, screen)
	eventually.NoError(t, "the menu shows", func() error {
		if s := seen.String(); !strings.Contains(s, "Detach") {
			return fmt.Errorf("the terminal shows %q", s)
		}
		return nil
	})
	io.WriteString(screen, "d")
	if err := up.Wait(); err != nil {
		t.Errorf("%v: %s", err, seen.String())
	}
	n.must("compose", "down")
}
