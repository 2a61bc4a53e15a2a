package e2e

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// killedProject has servers with a named and an anonymous volume, and a published port. One of them takes time to stop.
const killedProject = `name: dev
services:
  one: &server
    image: ` + buildImage + `
    command: [sh, -c, "trap 'sleep $${SLOW:-0}; exit' TERM; httpd -f -h /srv & wait"]
    healthcheck: {test: nc 127.0.0.1 80 -e true, interval: 100ms, start_interval: 100ms, start_period: 5m}
    volumes: ["data:/srv", /anonymous]
    ports: ["127.0.0.1:18001:80"]
  two: {<<: *server, ports: ["127.0.0.1:18002:80"], restart: always}
  three: {<<: *server, ports: ["127.0.0.1:18003:80"], environment: {SLOW: "0.2"}}
volumes: {data: }
`

// TestComposeAfterKill kills the node at random moments of Compose's commands. The next `up --wait` must leave each
// service running, with its port and its data.
func TestComposeAfterKill(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := testUser(t, "compose.yml", killedProject)
	t.Cleanup(func() { n.run("down") })
	n.must("compose", "ps")
	n.must("image", "load", "-i", buildBase(t, buildImage))
	commands := [][]string{{"compose", "down"}, {"compose", "up", "-d"}, {"compose", "up", "-d", "--force-recreate"}, {"compose", "restart"}}
	n.must(commands[1]...)
	n.must("compose", "exec", "one", "sh", "-c", "echo kept >/srv/index.html")
	var durations []time.Duration
	for _, args := range commands {
		durations = append(durations, timed(func() { n.must(args...) }))
	}
	rounds, random := 8, rand.New(rand.NewPCG(78, 1))
	if tier.Soaking() {
		rounds = 200
	}
	for round := 0; round < rounds && !t.Failed(); round++ {
		kind := round % len(commands)
		n.must("compose", "exec", "one", "touch", "/anonymous/kept")
		if kind == 1 {
			n.must("compose", "down")
		}
		delay := time.Duration(random.Float64() * float64(durations[kind]))
		t.Logf("round %d: %v, killed after %v", round, commands[kind], delay)
		n.killDuring(commands[kind], delay)
		n.must("compose", "up", "-d", "--wait", "--wait-timeout", "60")
		time.Sleep(300 * time.Millisecond) // in which a stop that was left over would take effect
		for port := 18001; port <= 18003; port++ {
			n.wantResult(n.program(nil, "busybox", "wget", "-Y", "off", "-qO-", fmt.Sprint("http://127.0.0.1:", port)), 0, "^kept$")
		}
		n.wantResult(n.run("compose", "ps", "-a", "--format", "{{.State}}"), 0, `\A(running\n){3}\s*\z`)
		if kind >= 2 {
			n.must("compose", "exec", "one", "rm", "/anonymous/kept")
		}
	}
}

// killDuring kills a node in the background while a command runs, and waits for the end of both.
func (n *node) killDuring(args []string, delay time.Duration) {
	pid := n.status().PID
	killed := make(chan error)
	time.AfterFunc(delay, func() { killed <- syscall.Kill(pid, syscall.SIGKILL) })
	n.run(args...)
	if err := <-killed; err != nil {
		n.t.Fatal(err)
	}
}
