package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// This file has the steps of TestSwarmHeals.

func (s *swarmChanges) deck() []func() change {
	deck := []func() change{s.pause, s.cut, s.sleep, s.crash}
	if tier.Soaking() {
		deck = append(slices.Repeat(deck, 4), s.lose, s.lose, s.partition, s.partition, s.restart, s.restart, s.remove, s.remove, s.rotate, s.restore,
			s.pauseManager, s.pauseManager, s.killManager, s.killManager, s.restartManager, s.restartManager, s.invite, s.freezePod, s.killPods,
			s.outage, s.redeploy, s.updateAndCrash, s.updateAndCrash, s.blackoutLeader, s.blackoutFollower, s.blackoutWorker,
			s.upgradeInStop, s.upgradeLeaderInStop, s.upgradeLeaderInStop, s.restartInStop, s.restartInStop)
	}
	return append(deck, s.invite, s.outage, s.upgradeInStop)
}

// chosenFaults returns the steps of a deck whose methods match OVND_FAULTS.
func chosenFaults(t *testing.T, deck []func() change) []func() change {
	chosen := regexp.MustCompile(os.Getenv("OVND_FAULTS"))
	deck = slices.DeleteFunc(deck, func(step func() change) bool {
		method := filepath.Ext(runtime.FuncForPC(reflect.ValueOf(step).Pointer()).Name()) // such as ".cut-fm"
		return !chosen.MatchString(strings.TrimSuffix(method[1:], "-fm"))
	})
	if len(deck) == 0 {
		t.Fatalf("OVND_FAULTS is %q, which matches no step of this tier", chosen)
	}
	return deck
}

func (s *swarmChanges) anyNode() *node {
	all := append(s.members(), s.guest)
	return all[s.random.IntN(len(all))]
}

// during changes a service while some nodes are absent, and lets some time pass. The longest makes the managers give them up.
func (s *swarmChanges) during(fault string, absent ...*node) change {
	lasts := []time.Duration{2, 3, 3, 4}[s.random.IntN(4)] * time.Second
	if tier.Soaking() {
		lasts = []time.Duration{lasts, lasts, lasts, lasts, 8 * time.Second, 25 * time.Second}[s.random.IntN(6)]
	}
	return s.lasting(lasts, fault, absent...)
}

// lasting is during with a given time.
func (s *swarmChanges) lasting(lasts time.Duration, fault string, absent ...*node) change {
	text := s.changeService(absent...)
	time.Sleep(lasts)
	s.giveUpPoolOf(absent...)
	for _, n := range absent {
		fault += " " + n.name
	}
	return change{text: fmt.Sprintf("%s for %v: %s", fault, lasts, text)}
}

// giveUpPoolOf closes the pooled connections if an absent node has their other ends.
func (s *swarmChanges) giveUpPoolOf(absent ...*node) {
	if slices.Contains(absent, s.web.worker) {
		s.web.giveUp(func(pooled) bool { return true })
	}
}

// drop makes a machine drop the packets that match, until end is called. The rule is that of arriving packets.
func (s *swarmChanges) drop(n *node, match string) (end func()) {
	leaving := strings.NewReplacer("iifname", "oifname", "saddr", "daddr").Replace(match)
	n.host.Nft(s.t, fmt.Sprintf(`table ip fault {
		chain in { type filter hook input priority 0; %s drop; }
		chain out { type filter hook postrouting priority 0; %s drop; }
	}`, match, leaving), "-f", "-")
	return func() { n.host.Nft(s.t, "", "delete", "table", "ip", "fault") }
}

const allPackets = `iifname "eth0"`

func (n *node) resume() {
	if err := n.process.Signal(syscall.SIGCONT); err != nil {
		n.t.Fatal(err)
	}
}

func (s *swarmChanges) pause() change {
	n := s.anyNode()
	n.suspend()
	defer n.resume()
	return s.during("pause", n)
}

func (s *swarmChanges) cut() change {
	n := s.anyNode()
	defer s.drop(n, allPackets)()
	return s.during("cut", n)
}

// blackout cuts a node off for 30 to 90 s, so that TCP's retransmissions are far apart at the end.
func (s *swarmChanges) blackout(role string, n *node) change {
	defer s.net.blackhole(s.t, n.name)()
	return s.lasting(time.Duration(30+s.random.IntN(61))*time.Second, "blackout-"+role, n)
}

func (s *swarmChanges) blackoutLeader() change { return s.blackout("leader", leaderOf(s.managers)) }

func (s *swarmChanges) blackoutFollower() change {
	leader := slices.Index(s.managers, leaderOf(s.managers))
	return s.blackout("follower", s.managers[(leader+1+s.random.IntN(2))%3])
}

func (s *swarmChanges) blackoutWorker() change {
	return s.blackout("worker", s.workers[s.random.IntN(len(s.workers))])
}

// leaderOf waits until one of some managers leads, and returns it.
func leaderOf(managers []*node) (leader *node) {
	eventually.NoError(managers[0].t, "a manager leads", func() error {
		out, err := managers[0].try("node", "ls", "--format", "{{.Hostname}} {{.ManagerStatus}}")
		for _, leader = range managers {
			if slices.Contains(strings.Split(out, "\n"), leader.name+" Leader") {
				return nil
			}
		}
		return fmt.Errorf("the nodes are %q: %w", out, err)
	})
	return leader
}

func (s *swarmChanges) sleep() change {
	n := s.anyNode()
	n.suspend()
	defer s.drop(n, allPackets)()
	defer n.resume()
	return s.during("sleep", n)
}

func (s *swarmChanges) lose() change {
	n := s.anyNode()
	defer s.drop(n, allPackets+" numgen random mod 100 < 30")()
	return s.during("loss", n)
}

// partition leaves a manager and a worker to themselves.
func (s *swarmChanges) partition() change {
	m, w := s.managers[s.random.IntN(3)], s.workers[s.random.IntN(2)]
	defer s.drop(m, allPackets+" ip saddr != "+w.addr)()
	defer s.drop(w, allPackets+" ip saddr != "+m.addr)()
	return s.during("partition", m, w)
}

func (n *node) upAgain() {
	n.start("up", "--foreground", "--hostname", n.name)
	n.waitReady()
}

func (s *swarmChanges) crash() change { return s.crashNode("crash", s.anyNode()) }

func (s *swarmChanges) crashNode(fault string, n *node) change {
	n.kill()
	defer n.upAgain()
	return s.during(fault, n)
}

func (s *swarmChanges) restart() change {
	n := s.anyNode()
	n.down()
	defer n.upAgain()
	return s.during("restart", n)
}

func (s *swarmChanges) rotate() change {
	s.insist("swarm", "update", "--replace-keys")
	return change{text: "rotation and " + s.sleep().text}
}

// remove removes a worker that does not hear of it. Then its machine joins as a new node.
func (s *swarmChanges) remove() change {
	n := s.workers[s.random.IntN(len(s.workers))]
	id := n.status().NodeID
	n.suspend()
	s.insist("node", "rm", "--force", id)
	step := s.during("removal", n)
	s.wipe(n)
	s.join(n)
	return step
}

// wipe makes a machine lose its node and its disk.
func (s *swarmChanges) wipe(n *node) {
	n.kill()
	eventually.NoError(s.t, "the disk is empty", func() error {
		n.killTasks()
		return os.RemoveAll(n.stateDir)
	})
	s.forgetRows(n)
}

// restore loses all managers, and follows the manual to get them back.
func (s *swarmChanges) restore() change {
	first := s.managers[0]
	file := filepath.Join(filepath.Dir(first.stateDir), "swarm.tar.gz")
	s.insist("swarm", "backup", file)
	lost := []string{s.managers[1].status().NodeID, s.managers[2].status().NodeID}
	for _, m := range s.managers {
		s.wipe(m)
	}
	s.web.giveUp(func(pooled) bool { return true })
	first.up("--restore", file)
	for i, id := range lost {
		s.insist("node", "rm", "--force", id)
		s.join(s.managers[1+i])
	}
	return change{text: "restore"}
}
