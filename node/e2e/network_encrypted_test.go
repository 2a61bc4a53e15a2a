package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestEncryptedTask uses a task of a service with a published port. eth0 is on the
// routing mesh, which is not encrypted, and eth1 on the encrypted network.
func TestEncryptedTask(t *testing.T) {
	t.Parallel()
	m := singleNode(t)
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "--subnet", "10.10.19.0/16", "ngx_net")
	got := inspect(t, m.must("network", "inspect", "ngx_net"))
	if v, ok := got.Options["encrypted"]; !ok || v != "" {
		t.Errorf("options are %q, want encrypted with an empty value, as Docker has it", got.Options)
	}
	m.serve("s", "--network", "ngx_net", "-p", "8080:7001", "--env", agentEnv+"=1", "host", testProgram(t), "serve")
	task := strings.Fields(m.must("ps", "--format", "{{.Names}}"))[0]
	for dev, want := range map[string]string{"eth0": "1450", "eth1": "1424", "eth2": "1500"} {
		if got := strings.TrimSpace(m.must("exec", task, "cat", "/sys/class/net/"+dev+"/mtu")); got != want {
			t.Errorf("%s has MTU %s, want %s", dev, got, want)
		}
	}
}

// status returns the node's status.
func (n *node) status() types.Status {
	n.t.Helper()
	s, err := n.tryStatus()
	if err != nil {
		n.t.Fatal(err)
	}
	return s
}

// session returns a node's session with another one for a cipher policy.
func (n *node) session(with *node, policy string) (s types.Session, ok bool) {
	n.t.Helper()
	for _, p := range n.status().Peers {
		if p.IP.String() != with.addr {
			continue
		}
		i := slices.IndexFunc(p.Sessions, func(s types.Session) bool { return s.Policy == policy })
		if i >= 0 {
			return p.Sessions[i], true
		}
	}
	return s, false
}

// waitSession waits until a node can send encrypted packets to another one.
func (n *node) waitSession(with *node, policy string) (s types.Session) {
	n.t.Helper()
	eventually.NoError(n.t, n.name+" has a session with "+with.name, func() error {
		var ok bool
		if s, ok = n.session(with, policy); !ok || !s.Established {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
	return s
}

// TestSessions checks the sessions in status and inspect. They exist before data is
// sent, and use the cipher of each network.
func TestSessions(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeNodes(t, hosts, addrs)
	m, w := nodes[0], nodes[1]
	for network, option := range map[string]string{"any": "encrypted", "chacha": "encrypted=chacha20-poly1305", "aes": "encrypted=aes-256-gcm"} {
		m.must("network", "create", "-d", "overlay", "--attachable", "--opt", option, network)
	}
	for _, tc := range []struct {
		network, policy string
		ciphers         []string
	}{
		{"any", "auto", []string{"chacha20-poly1305", "aes-256-gcm"}},
		{"chacha", "chacha20-poly1305", []string{"chacha20-poly1305"}},
		{"aes", "aes-256-gcm", []string{"aes-256-gcm"}},
	} {
		t.Run(tc.network, func(t *testing.T) {
			here := m.startAgent("--network", tc.network, "--name", "here-"+tc.network)
			there := w.startAgent("--network", tc.network, "--name", "there-"+tc.network)
			got := m.waitSession(w, tc.policy) // nobody has sent anything
			if !slices.Contains(tc.ciphers, got.Cipher) || got.Epoch == 0 || got.IP.String() != w.addr {
				t.Errorf("session %+v, want one of the ciphers %v with %s", got, tc.ciphers, w.addr)
			}
			after := got
			eventually.NoError(m.t, "they know each other, and an exchange is counted", func() error {
				err := here.ask(nil, "canary", there.addr(), canary)
				after = m.waitSession(w, tc.policy)
				if err != nil || after.TxPackets <= got.TxPackets || after.RxPackets == 0 {
					return fmt.Errorf("after an exchange %+v, before %+v, %w", after, got, err)
				}
				return nil
			})
			checkVerbose(t, m, tc.network, after)
		})
	}
	out := m.must("status")
	for _, want := range []string{"SESSION WITH", "Sealing:", "first tried"} {
		if !strings.Contains(out, want) {
			t.Errorf("status has no %q:\n%s", want, out)
		}
	}
}

// sealingOf returns the sessions that `network inspect --verbose` shows for an
// encrypted network.
func (n *node) sealingOf(network string) *types.NetworkSealing {
	n.t.Helper()
	var list []struct{ Sealing *types.NetworkSealing }
	err := json.Unmarshal([]byte(n.must("network", "inspect", "--verbose", network)), &list)
	if err != nil || len(list) != 1 || list[0].Sealing == nil {
		n.t.Fatalf("%d networks, %v", len(list), err)
	}
	return list[0].Sealing
}

// checkVerbose compares `network inspect --verbose` with a session in status.
func checkVerbose(t *testing.T, n *node, network string, want types.Session) {
	t.Helper()
	s := n.sealingOf(network)
	if s.Policy != want.Policy || len(s.Sessions) != 1 || s.Sessions[0].NodeID != want.NodeID || !s.Sessions[0].Established {
		t.Errorf("inspect --verbose of %s: %+v, want the session %+v", network, s, want)
	}
}

// TestCreateEncrypted tests options that Docker accepts, or accepts without applying
// them.
func TestCreateEncrypted(t *testing.T) {
	t.Parallel()
	m := singleNode(t)
	for i, value := range []string{"encrypted", "encrypted=", "encrypted=true", "encrypted=chacha20-poly1305", "encrypted=aes-256-gcm"} {
		m.must("network", "create", "-d", "overlay", "--opt", value, fmt.Sprintf("net%d", i))
	}
	for _, option := range []string{"encrypted=maybe", "encrypted=false", "encrypted=aes-128-gcm"} {
		expectError(t, m.run("network", "create", "-d", "overlay", "--opt", option, "other"), 1, "encrypted", "chacha20-poly1305")
	}
}

// TestEncryptedCrash kills each node in turn. Open connections continue, with keys that
// were created after the restart.
func TestEncryptedCrash(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeTolerantNodes(t, hosts, addrs)
	m := nodes[0]
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	var agents [3]*sandbox
	for i, n := range nodes {
		agents[i] = n.startAgent("--network", "sealed", "--name", fmt.Sprintf("a%d", i+1))
	}
	for i, a := range agents {
		a.open(agents[(i+1)%3].addr())
		a.mustAsk(nil, "exchange")
	}
	victims := []int{1, 0, 2}
	for round := range rounds(30) * len(victims) {
		victim := victims[round%len(victims)]
		other := nodes[(victim+1)%3]
		before := other.waitSession(nodes[victim], "auto")
		nodes[victim].kill()
		nodes[victim].up()
		for i, a := range agents {
			if err := a.ask(nil, "exchange"); err != nil {
				t.Fatalf("round %d, after n%d was killed: connection of n%d: %v", round, victim+1, i+1, err)
			}
		}
		if after := other.waitSession(nodes[victim], "auto"); after.Key == before.Key || before.Key == "" {
			t.Errorf("round %d: n%d has the static key %q after its restart, had %q", round, victim+1, after.Key, before.Key)
		}
	}
	// The keys are saved for a start without managers.
	m.kill()
	nodes[1].kill()
	nodes[1].up()
	if err := agents[1].ask(nil, "exchange"); err != nil { // with the third
		t.Errorf("after a restart without a manager: %v", err)
	}
	nodes[1].waitSession(nodes[2], "auto")
	m.up()
	for _, n := range nodes {
		checkStatus(t, n)
	}
}

// TestEncryptedRootRotation changes the swarm's root certificate under traffic.
// Sessions continue, and a node that restarts with certificates from the new root
// creates new ones.
func TestEncryptedRootRotation(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	lab.Program(t, "docker")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeTolerantNodes(t, hosts, addrs)
	m, w := nodes[0], nodes[1]
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "sealed")
	here, there := m.startAgent("--network", "sealed"), w.startAgent("--network", "sealed")
	eventually.NoError(m.t, "they know each other", func() error { return here.ask(nil, "canary", there.addr(), canary) })
	here.open(there.addr())
	root := func(n *node) string {
		text, err := os.ReadFile(filepath.Join(n.stateDir, "swarm", "certificates", "swarm-root-ca.crt"))
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	old := root(m)
	others := here.background("udp", there.addr(), "2000", "200")
	if r := dockerCLI(m, "swarm", "ca", "--rotate", "--quiet"); r.code != 0 {
		t.Fatalf("swarm ca --rotate: %+v", r)
	}
	for _, n := range nodes {
		eventually.NoError(n.t, n.name+" trusts the new root alone", func() error {
			if now := root(n); now == old || strings.Count(now, "BEGIN CERTIFICATE") != 1 {
				return errors.New("not yet")
			}
			return nil
		})
	}
	others(t, 2000)
	here.mustAsk(nil, "exchange")
	w.kill()
	w.up()
	here.mustAsk(nil, "exchange")
	m.waitSession(w, "auto")
	if refused := m.status().Sealing.Refusals["identity"]; refused > 0 {
		t.Logf("%d handshakes were refused for their certificates meanwhile", refused)
	}
}
