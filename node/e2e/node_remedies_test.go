package e2e

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// commandIn returns the arguments of the command in a message that begins with some words, with token in place
// of TOKEN. The command stands in quotes, or on a line of its own.
func commandIn(t *testing.T, message, words, token string) []string {
	t.Helper()
	found := regexp.MustCompile(`(?:"|    )ovnd ((?:--state-dir \S+ )?` + words + `[^"#\n]*)`).FindStringSubmatch(message)
	if found == nil {
		t.Fatalf("no command %q in:\n%s", words, message)
	}
	return strings.Fields(strings.ReplaceAll(found[1], "TOKEN", token))
}

// A remedy is what a user does about the message of a failed `up`. It returns the arguments of the next `up`.
type remedy func(n *node, message string, args []string) []string

// TestRemediesOfUp provokes the errors of `up`, does what each message says, and sees the node start.
func TestRemediesOfUp(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up()
	token, backup := m.token("worker"), filepath.Join(filepath.Dir(m.stateDir), "backup")
	m.must("network", "create", "-d", "overlay", "--attachable", "net")
	invitation := m.must("invite", "create", "-q", "--network", "net", "team")
	m.must("swarm", "backup", backup)

	// typed runs the message's commands. The last one starts the node if it is `up`.
	typed := func(commands ...string) remedy {
		return func(n *node, message string, args []string) []string {
			message = strings.ReplaceAll(message, "HOST:PORT", m.addr)
			for _, words := range commands {
				command := commandIn(n.t, message, words, token)
				if strings.HasPrefix(words, "up") {
					return append(command[3:], "--advertise-addr", n.addr)
				}
				n.must(command...)
			}
			return args
		}
	}
	// option sets an option that the message names.
	option := func(name string, value func(*node) string) remedy {
		return func(n *node, message string, args []string) []string {
			if !strings.Contains(message, name) {
				n.t.Fatalf("%s is not in: %s", name, message)
			}
			return append(args, name+"="+value(n))
		}
	}
	ownAddr := func(n *node) string { return n.addr }
	removeFile := func(n *node, message string, args []string) []string {
		if err := os.Remove(regexp.MustCompile(`/\S+\.json`).FindString(message)); err != nil || !strings.Contains(message, "remove") {
			n.t.Fatalf("%v: %s", err, message)
		}
		return args
	}
	chmod := func(n *node, message string, args []string) []string {
		n.program(nil, "chmod", regexp.MustCompile(`chmod (\d+)`).FindStringSubmatch(message)[1], n.stateDir)
		return args
	}

	joins, invited := []string{"--join", token, m.addr}, []string{"--join", invitation}
	stop := func(n *node) { n.must("down") }
	// damage overwrites some bytes of a file.
	damage := func(file string, offsets ...int64) func(*node) {
		return func(n *node) {
			stop(n)
			f, err := os.OpenFile(filepath.Join(n.stateDir, "swarm", file), os.O_WRONLY, 0)
			for _, at := range offsets {
				if err == nil {
					_, err = f.WriteAt([]byte("damaged damaged damaged"), at)
				}
			}
			if err := errors.Join(err, f.Close()); err != nil {
				n.t.Fatal(err)
			}
		}
	}
	remove := func(n *node) {
		m.of(n.t).must("node", "rm", "--force", n.status().NodeID)
		n.waitMentions("was removed", "status")
		stop(n)
	}
	for i, c := range []struct {
		name    string
		before  []string    // arguments of an earlier `up`; nil: none
		prepare func(*node) // after that
		args    []string    // of the `up` that fails
		remedy  remedy      // nil: the node repairs itself, so that `up` succeeds
		long    bool        // only in the long form
	}{
		{name: "swarm port in use", args: []string{"--advertise-addr", m.addr}, remedy: option("--advertise-addr", ownAddr)},
		{name: "foreign address", args: []string{"--listen-addr", "192.0.2.99"}, remedy: option("--listen-addr", ownAddr), long: true},
		{name: "metrics port in use", args: []string{"--metrics", m.addr + ":2377"}, remedy: option("--metrics", ownAddr), long: true},
		{name: "no manager named", args: []string{"--join", token}, remedy: func(_ *node, _ string, args []string) []string { return append(args, m.addr+":2377") }, long: true},
		{name: "open directory", before: []string{}, prepare: func(n *node) { stop(n); n.program(nil, "chmod", "777", n.stateDir) }, remedy: chmod, long: true},
		{name: "damaged addresses", before: []string{}, prepare: damage("ovnd-node.json", 0), remedy: removeFile, long: true},
		{name: "damaged list of managers", before: joins, prepare: damage("state.json", 0)},
		{name: "damaged list of tasks", before: joins, prepare: damage("worker/tasks.db", 0, int64(os.Getpagesize())), long: true},
		{name: "damaged key", before: []string{}, prepare: damage("certificates/swarm-node.key", 0), remedy: typed("swarm leave --force")},
		{name: "damaged log", before: []string{}, prepare: damage("raft/wal-v3-encrypted/0000000000000000-0000000000000000.wal", 1000), remedy: typed("swarm leave --force"), long: true},
		{name: "restore over a swarm", before: []string{}, prepare: stop, args: []string{"--restore", backup}, remedy: typed("swarm leave --force", "down")},
		{name: "invitation for a manager", before: []string{}, prepare: stop, args: invited, remedy: typed("swarm leave", "down")},
		{name: "token for a guest", before: invited, prepare: stop, args: joins, remedy: typed("swarm leave")},
		{name: "another swarm", before: []string{}, args: joins, remedy: typed("swarm leave", "swarm join"), long: true},
		{name: "removed", before: joins, prepare: remove, remedy: typed("down", "up --join"), long: true},
		{name: "removed, new swarm", before: joins, prepare: remove, remedy: removeFile, long: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.long {
				tier.Soak(t)
			}
			n := newNode(t, hosts[0], "c"+strconv.Itoa(i), "127.0.1."+strconv.Itoa(i+1))
			// The commands of a message have to name the directory, if the user did.
			n.env = []string{"OVND_STATE_DIR=" + n.stateDir + "-other", "OVND_ADVERTISE_ADDR=" + n.addr}
			up := func(args []string) result {
				return n.run(append([]string{"--state-dir", n.stateDir, "up"}, args...)...)
			}
			t.Cleanup(func() { n.run("--state-dir", n.stateDir, "down") })
			if c.before != nil {
				if r := up(c.before); r.code != 0 {
					t.Fatalf("first start: %+v", r)
				}
			}
			if c.prepare != nil {
				own := *n
				own.env = nil
				c.prepare(&own)
			}
			failed := up(c.args)
			if (failed.code == 0) != (c.remedy == nil) {
				t.Fatalf("the start: %+v", failed)
			}
			if c.remedy != nil {
				if r := up(c.remedy(n, failed.stderr, c.args)); r.code != 0 {
					t.Fatalf("%s\nand after the remedy: %+v", failed.stderr, r)
				}
			}
			n.waitPrints("active", "--state-dir", n.stateDir, "status", "--format", "{{.State}}")
		})
	}
}

// TestDownAfterKill stops what a killed node has left running.
func TestDownAfterKill(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	for i, ephemeral := range []bool{false, true} {
		n := newNode(t, hosts[i], "n", addrs[i]).up("--ephemeral=" + strconv.FormatBool(ephemeral))
		n.serve("db", "--stop-signal", "USR1", "host", "sh", "-c", `trap "echo stopped; exit" USR1; echo started; while sleep 0.1; do :; done`)
		n.waitMentions("started", "service", "logs", "db")
		first := n.must("service", "ps", "-q", "db")
		pid := n.must("inspect", "-f", "{{.State.Pid}}", n.must("ps", "-q"))
		n.kill()
		if said := n.must("down"); !strings.Contains(said, "still ran: 1") || strings.Contains(said, "ephemeral") != ephemeral {
			t.Errorf("down says: %s", said)
		}
		if _, err := os.Stat("/proc/" + pid); err == nil {
			t.Errorf("process %s still runs", pid)
		}
		n.waitMentions("No node is running", "down")
		if keys, _ := filepath.Glob(n.stateDir + "/*/swarm/certificates"); len(keys) > 0 {
			t.Errorf("keys are left: %v", keys)
		}
		if !ephemeral {
			n.up().waitPrints("shutdown", "inspect", "-f", "{{.Status.State}}", first)
			n.waitMentions("stopped", "service", "logs", "db")
			n.down()
		}
	}
}

// TestDynamicPortInUse publishes ports of the swarm's choice while another program has the first of its range.
func TestDynamicPortInUse(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := singleNode(t)
	var other net.Listener
	if err := n.host.Do(func() (err error) { other, err = net.Listen("tcp", "127.0.0.1:30000"); return err }); err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	deploy := func(replicas string) string {
		file := "services:\n  web: {image: ovnd/whoami, ports: ['80'], deploy: {replicas: " + replicas + "}}\n"
		if r := n.runWith(strings.NewReader(file), "stack", "deploy", "-c", "-", "s"); r.code != 0 {
			t.Fatalf("%+v", r)
		}
		n.waitMentions("3", "service", "inspect", "-f", "{{range .Endpoint.Ports}}{{.PublishedPort}}{{end}}", "s_web")
		return n.must("service", "inspect", "-f", "{{range .Endpoint.Ports}}{{.PublishedPort}}{{end}}", "s_web")
	}
	if first, second := deploy("0"), deploy("1"); first == "30000" || second != first {
		t.Errorf("the port is %s, and %s after an update", first, second)
	}
	n.waitMentions("s_web error: .", "status", "--format", "{{range .Published}}{{.Service}} error: {{.Error}}.{{end}}")
}
