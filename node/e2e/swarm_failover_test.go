package e2e

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// raftTimeout is the least time after which raft itself replaces a leader: ten ticks, of which one may have passed.
const raftTimeout = 9 * time.Second

// managers are machines on a switch, each with a line that a test can impair. The first one leads.
type managers struct {
	t     *testing.T
	nodes []*node
	lines []*lab.ImpairedLink
}

// newManagers starts a node of each kind: a manager of this version (""), of the previous "release" or of "docker", or a "worker".
func newManagers(t *testing.T, kinds ...string) *managers {
	t.Helper()
	l := lab.New(t)
	s, lan := &managers{t: t}, l.Host("lan")
	var ports []string
	for i := range kinds {
		name, addr := fmt.Sprint("m", i+1), fmt.Sprintf(privateLAN, 11+i)
		host := l.Host(name)
		s.lines = append(s.lines, l.ImpairedVeth(1500, lab.End{Host: host, Name: "ens3", Addrs: []string{addr + "/24"}}, lab.End{Host: lan, Name: name}, lab.Impairment{}))
		s.nodes, ports = append(s.nodes, newNode(t, host, name, addr)), append(ports, name)
	}
	lan.Bridge("br0", ports...)
	for i, kind := range kinds {
		s.start(s.nodes[i], kind)
	}
	s.awaitReady(s.nodes[0])
	return s
}

func (s *managers) start(n *node, kind string) {
	first := s.nodes[0]
	if kind == "docker" {
		startEngine(s.t, n.host, "docker", n.addr).must("swarm", "join", "--advertise-addr", n.addr, "--token", first.token("manager"), hostPort(first.addr, 2377))
		return
	}
	if kind == "worker" {
		n.up(first.joinArgs()...)
		return
	}
	if kind == "release" {
		n.exe = newestRelease(s.t)
	}
	if n == first {
		n.up()
	} else {
		n.up(first.managerArgs()...)
	}
}

func (s *managers) awaitReady(n *node) {
	s.t.Helper()
	n.waitPrints(strings.TrimSpace(strings.Repeat("Ready\n", len(s.nodes))), "node", "ls", "--format", "{{.Status}}")
}

// cut makes the packets of a manager vanish.
func (s *managers) cut(i int) (mend func()) {
	s.lines[i].Set(lab.Impairment{Loss: 1}, 1)
	return func() { s.lines[i].Set(lab.Impairment{}, 1) }
}

// write changes the swarm again and again for some time.
func (s *managers) write(lasts time.Duration) {
	for i, end := 0, time.Now().Add(lasts); time.Now().Before(end); i++ {
		s.config(fmt.Sprint("small", i), 10)
		time.Sleep(time.Second)
	}
}

func (s *managers) config(name string, size int) {
	s.t.Helper()
	data := make([]byte, size)
	rand.Read(data)
	if err := succeeded(s.nodes[0].runWith(bytes.NewReader(data), "config", "create", name, "-")); err != nil {
		s.t.Fatal(err)
	}
}

// timeUntilCommands returns how long a manager takes to answer a request that needs the leader.
func timeUntilCommands(n *node) time.Duration {
	n.t.Helper()
	began, api := time.Now(), n.engineAPI()
	eventually.NoError(n.t, n.name+" has a leader", func() error {
		ctx, cancel := context.WithTimeout(n.t.Context(), 500*time.Millisecond)
		defer cancel()
		_, err := api.NodeList(ctx, client.NodeListOptions{})
		return err
	})
	return time.Since(began)
}

// engineAPI returns Docker's client for the node.
func (n *node) engineAPI() *client.Client {
	api, err := client.New(client.WithHost("unix://" + filepath.Join(n.stateDir, "run", "ovnd.sock")))
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { api.Close() })
	return api
}

// Docker's manager grants its vote only after raft's timeout, but must not prevent the election.
func TestDeadLeaderIsReplaced(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	deaths := map[string]func(*managers){
		"killed":    func(s *managers) { s.nodes[0].kill() },
		"restarted": func(s *managers) { s.nodes[0].kill(); s.nodes[0].start("up", "--foreground") },
		"cut off":   func(s *managers) { s.t.Cleanup(s.cut(0)) },
		"frozen":    func(s *managers) { s.nodes[0].suspend(); s.t.Cleanup(s.nodes[0].resume) },
	}
	for name, die := range deaths {
		for third, limit := range map[string]time.Duration{"": raftTimeout, "release": raftTimeout, "docker": 2 * electionTimeout} {
			if third != "" && name != "cut off" {
				continue
			}
			t.Run(strings.TrimSpace(name+" "+third), func(t *testing.T) {
				t.Parallel()
				s := newManagers(t, "", "", third)
				die(s)
				took := timeUntilCommands(s.nodes[1])
				if t.Log("commands work after", took); took > limit {
					t.Errorf("that is more than %v", limit)
				}
			})
		}
	}
}

// A read that is under way when the leader's machine fails gets its answer from the next leader.
func TestReadOutlivesLeader(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newManagers(t, "", "", "")
	defer s.cut(0)()
	s.nodes[1].must("node", "ls")
}

// slowLeaders are conditions under which a swarm keeps its leader.
var slowLeaders = map[string]func(*managers){
	"pauses of 3 s": func(s *managers) {
		for range 6 {
			s.nodes[0].suspend()
			time.Sleep(3 * time.Second)
			s.nodes[0].resume()
			time.Sleep(1150 * time.Millisecond) // the next pause meets another phase of the heartbeat
		}
	},
	"cuts of 2 s": func(s *managers) {
		for range 6 {
			mend := s.cut(0)
			time.Sleep(2 * time.Second)
			mend()
			time.Sleep(3150 * time.Millisecond)
		}
	},
	"syncs of 2 s": func(s *managers) {
		strace := lab.Program(s.t, "strace")
		for _, n := range s.nodes {
			if n.process != nil {
				tracer := n.host.Start(exec.Command(strace, "-f", "-qq", "-o", "/dev/null", "-e", "trace=fsync,fdatasync",
					"-e", "inject=fsync,fdatasync:delay_enter=2s", "-p", strconv.Itoa(n.process.Pid())))
				defer tracer.Kill()
			}
		}
		s.write(30 * time.Second)
		began := time.Now()
		if s.config("last", 10); time.Since(began) < 2*time.Second {
			s.t.Skip("strace cannot attach to a process here")
		}
	},
	"300 ms with 2 % loss": func(s *managers) {
		for i, line := range s.lines { // a packet passes two lines
			line.Set(lab.Impairment{Delay: 75 * time.Millisecond, Loss: 0.01}, uint64(i))
		}
		s.write(30 * time.Second)
		s.config("large", 200<<10)
	},
	"50 MB on a slow line": (*managers).catchUpSlowly,
}

// catchUpSlowly makes the second manager miss 50 MB, and fetch them as a snapshot.
func (s *managers) catchUpSlowly() {
	leader, late := s.nodes[0], s.nodes[1]
	late.kill()
	for i := range 105 {
		s.config(fmt.Sprint("large", i), 480_000)
	}
	api := leader.engineAPI()
	found, err := api.SwarmInspect(s.t.Context(), client.SwarmInspectOptions{})
	if err == nil {
		spec := found.Swarm.Spec
		spec.Raft.SnapshotInterval, spec.Raft.LogEntriesForSlowFollowers = 100, 1
		_, err = api.SwarmUpdate(s.t.Context(), client.SwarmUpdateOptions{Version: found.Swarm.Version, Spec: spec})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	eventually.True(s.t, "the leader has a snapshot", func() bool { return hasLargeSnapshot(leader) })
	s.lines[1].Set(lab.Impairment{Up: 10e6, Down: 10e6, Queue: 200 * time.Millisecond}, 1)
	late.start("up", "--foreground")
	s.write(10 * time.Second)
	eventually.True(s.t, "the follower has the snapshot", func() bool { return hasLargeSnapshot(late) })
	late.waitReady()
}

func hasLargeSnapshot(n *node) bool {
	files, _ := filepath.Glob(filepath.Join(n.stateDir, "swarm", "raft", "snap*", "*.snap"))
	return slices.ContainsFunc(files, func(file string) bool {
		info, err := os.Stat(file)
		return err == nil && info.Size() > 50e6
	})
}

func TestSlowLeaderStays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for condition, bear := range slowLeaders {
		for _, third := range []string{"", "docker"} {
			t.Run(strings.TrimSpace(condition+" "+third), func(t *testing.T) {
				if third != "" {
					tier.Soak(t)
				}
				t.Parallel()
				s := newManagers(t, "", "", third)
				bear(s)
				s.awaitReady(s.nodes[0])
				if s.nodes[0].logged("no longer a leader") == nil {
					t.Error("there was an election")
				}
			})
		}
	}
}

// After 30 s TCP's next retransmission is 22 s away, and SwarmKit's agent would pause for up to 8 s.
func TestManagersReturnAfterCut(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, cutOff := range map[string][]int{"leader": {0}, "follower": {2}, "all": {0, 1, 2}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newManagers(t, "", "", "")
			var mends []func()
			for _, i := range cutOff {
				mends = append(mends, s.cut(i))
			}
			time.Sleep(30 * time.Second)
			for _, mend := range mends {
				mend()
			}
			began, n := time.Now(), s.nodes[cutOff[0]]
			t.Log("commands work after", timeUntilCommands(n))
			s.awaitReady(n)
			if took := time.Since(began); took > raftTimeout {
				t.Errorf("all nodes are ready only after %v", took)
			}
		})
	}
}

// A worker keeps its tasks whichever manager fails, also if that still answers the worker, and sooner than the others.
func TestWorkerFindsAnotherManager(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "nft")
	s := newManagers(t, "", "", "", "worker")
	worker := s.nodes[3]
	s.nodes[0].serve("web", "--constraint", "node.role==worker", "ovnd/whoami")
	task := worker.must("ps", "-q")
	for i, isolated := range s.nodes[:3] {
		next, last := s.nodes[(i+1)%3], s.nodes[(i+2)%3]
		for j := range 3 {
			s.lines[j].Set(lab.Impairment{Delay: 100 * time.Millisecond}, 1)
		}
		s.lines[i].Set(lab.Impairment{}, 1)
		isolated.host.Nft(t, fmt.Sprintf("table ip cut { chain in { type filter hook input priority 0; ip saddr { %s, %s } drop; }; }", next.addr, last.addr), "-f", "-")
		// The managers give the isolated one up later than they would the worker.
		next.waitPrints("down", "node", "inspect", "--format", "{{.Status.State}}", isolated.name)
		next.waitPrints("ready", "node", "inspect", "--format", "{{.Status.State}}", worker.name)
		isolated.host.Nft(t, "", "delete", "table", "ip", "cut")
		s.awaitReady(isolated)
	}
	if now := worker.must("ps", "-q"); now != task {
		t.Errorf("the worker runs %q instead of %q", now, task)
	}
}

// The worker also tries the dead managers, but its warning names the cause that the living one gives.
func TestWorkerNamesLostQuorum(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newManagers(t, "", "", "", "worker")
	s.nodes[1].kill()
	s.nodes[2].kill()
	var warnings []types.Warning
	namesQuorum := func() bool {
		warnings = s.nodes[3].status().Warnings
		return slices.ContainsFunc(warnings, func(w types.Warning) bool { return strings.HasPrefix(w.Cause, "The swarm has no leader") })
	}
	eventually.True(t, "the worker names the lost quorum", namesQuorum)
	if eventually.Within(15 * time.Second).Holds(func() bool { return !namesQuorum() }) {
		t.Errorf("the worker warns: %v", warnings)
	}
}
