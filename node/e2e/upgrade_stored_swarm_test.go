package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// A storedSwarm is the running swarm of a fixture of the scene "swarm".
type storedSwarm struct {
	*fixture
	net             *internet
	manager, worker *node
}

func openSwarm(t *testing.T, f *fixture) {
	net := publicMachines(t, "manager", "worker", "guest", "newcomer")
	s := &storedSwarm{fixture: f, net: net, manager: f.node(t, net, "manager"), worker: f.node(t, net, "worker")}
	upAsStored(s.manager, s.worker)
	f.checkIdentity(s.manager, "manager")
	f.checkIdentity(s.worker, "worker")
	run := subtests(t, s.manager, s.worker)
	for _, test := range []struct {
		since int
		name  string
		run   func(*testing.T)
	}{
		{4, "guest", s.checkGuest},
		{5, "flow log", s.checkFlowLog},
		{1, "networks", s.checkNetworks},
		{1, "services", s.checkServices},
		{2, "volume", s.checkVolume},
		{12, "slots", s.checkSlots},
		{4, "invitations", s.checkInvitations},
		{5, "rules", s.checkRules},
		{4, "backup of format 1", func(t *testing.T) { s.checkBackup(t, 1) }},
		{5, "backup of format 2", func(t *testing.T) { s.checkBackup(t, 2) }},
	} {
		if f.release >= test.since {
			run(test.name, test.run)
		}
	}
}

func (s *storedSwarm) checkNetworks(t *testing.T) {
	s.manager.wantOutput("10.10.0.0/24 a", "network", "inspect", "-f", "{{(index .IPAM.Config 0).Subnet}} {{.Labels.team}}", "front")
	want := map[string]string{"com.docker.network.driver.mtu": "1300", "ovnd.vtep.plain": "192.0.2.20,learn"}
	if s.release >= 7 {
		want["ovnd.multicast"] = "true"
	}
	if s.release >= 8 {
		want["ovnd.default-route"] = "true"
	}
	if s.release >= 9 {
		want["ovnd.vtep.port"] = "192.0.2.21:8472,learn"
	}
	var lan struct{ Options, Labels map[string]string }
	if err := json.Unmarshal([]byte(s.manager.must("network", "inspect", "-f", "{{json .}}", "lan")), &lan); err != nil {
		t.Fatal(err)
	}
	delete(lan.Options, "com.docker.network.driver.overlay.vxlanid_list")
	if !maps.Equal(lan.Options, want) || len(lan.Labels) > 0 {
		t.Errorf("the network lan has %+v, want the options %v and no label", lan, want)
	}
	waitStatusIs(s.worker, "the encryption of front", true, func(s types.Status) bool {
		return slices.ContainsFunc(s.Networks, func(n types.NetworkState) bool { return n.Name == "front" && n.Encrypted })
	})
}

// waitSecrets waits until the task of the service "client" runs on the node, and has its secret and its config.
func (n *node) waitSecrets() {
	n.t.Helper()
	n.waitPrints("the secretthe config", "exec", "client.1", "cat", "/run/secrets/password", "/run/secrets/motd")
}

// connectFromClient returns the arguments of a command with which the service "client" opens a connection.
func connectFromClient(host string, port int) []string {
	return []string{"exec", "client.1", "timeout", "5", "bash", "-c", fmt.Sprintf(": </dev/tcp/%s/%d", host, port)}
}

func (s *storedSwarm) checkServices(t *testing.T) {
	s.worker.waitSecrets()
	s.worker.waitMentions(s.facts["web"]+" ", "exec", "client.1", "getent", "hosts", "web")
	s.worker.waitSucceeds(connectFromClient("web", 80)...) // its constraint needs the manager's engine label
	eventually.NoError(t, "the published port answers", func() error {
		if r := s.worker.program(nil, "bash", "-c", `exec 3<>/dev/tcp/$0/8080; printf 'GET / HTTP/1.0\r\n\r\n' >&3; cat <&3`, s.worker.addr); !strings.Contains(r.stdout, "service: web") {
			return fmt.Errorf("%+v", r)
		}
		return nil
	})
}

// checkVolume relies on the pin: the scheduler would choose the manager, which has fewer tasks.
func (s *storedSwarm) checkVolume(*testing.T) {
	s.worker.waitPrints("the data", "exec", "store.1", "cat", "/data/file")
	if s.release >= 4 {
		s.manager.waitMentions("ovnd.volume.data", "node", "inspect", "-f", "{{.Spec.Labels}}", "worker")
	}
}

func (s *storedSwarm) checkSlots(*testing.T) {
	for i, addr := range strings.Fields(s.facts["slots"]) {
		s.worker.waitMentions(addr+" ", "exec", "client.1", "getent", "hosts", fmt.Sprint("slots.", i+1))
	}
}

// checkGuest checks the guest's record and lease. The guest's new process keeps the ID, and takes another address.
func (s *storedSwarm) checkGuest(t *testing.T) {
	id, addr, _ := strings.Cut(s.facts["guest"], " ")
	s.manager.waitPrints("guest team ["+addr+"]", "guest", "inspect", "-f", "{{.Name}} {{.Invitation}} {{.Addresses}}", id)
	guest := s.node(t, s.net, "guest")
	upAsStored(guest)
	guest.waitPage("web")
	s.manager.waitPrints("connected 1", "guest", "inspect", "-f", "{{.State}} {{len .Addresses}}", id)
}

// joinByToken starts a new guest, and waits until it reaches the service "web".
func (s *storedSwarm) joinByToken(t *testing.T, name, token string) *node {
	t.Helper()
	guest := s.newNode(t, s.net.machines["newcomer"].host, name, "")
	guest.start("up", "--foreground", "--hostname", name, "--join", token)
	guest.waitReady()
	guest.waitPage("web")
	return guest
}

func (s *storedSwarm) checkInvitations(t *testing.T) {
	s.joinByToken(t, "carol", s.facts["invitation"])
	s.manager.wantOutput("2 of 2", "invite", "inspect", "-f", "{{.Used}} of {{.Uses}}", "team")
	if s.release >= 5 {
		limited := s.joinByToken(t, "dave", s.facts["limited"])
		limited.wantResult(limited.run("nc", "web", "7"), 1, "invitation")
	}
}

func (s *storedSwarm) checkFlowLog(t *testing.T) {
	want := []string{"client db 80 ok", "client db 7 denied", "guest:guest web 80 ok"}
	if s.release >= 6 {
		want = append(want, "client web 80 ok probe", "client 5.0.0.254 25 denied")
	}
	if s.release >= 7 {
		want = append(want, "client 5.0.0.254 25 denied [5.0.0.254:25]")
	}
	// Rows up to the time of the backup can only be the release's.
	written, err := os.Stat(filepath.Join(s.dir, "format1.tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	eventually.NoError(t, "the flow log has the release's rows", func() error {
		report, err := askNode(s.manager, func(c *client.Client, ctx context.Context) (types.FlowReport, error) {
			return c.Flows(ctx, types.FlowQuery{Since: written.ModTime().Add(-2 * time.Hour), Until: written.ModTime().Add(time.Minute)})
		})
		rows := describeFlows(report.Flows)
		for _, row := range want {
			if !strings.Contains(rows, "\n"+row) {
				return fmt.Errorf("no %q in:%s\n%v", row, rows, err)
			}
		}
		return nil
	})
}

func describeFlows(flows []types.Flow) string {
	var rows strings.Builder
	for _, f := range flows {
		fmt.Fprintf(&rows, "\n%s %s %d %s", f.From, f.To, f.Port, f.Verdict)
		if f.Probe {
			rows.WriteString(" probe")
		}
		if len(f.Missing) > 0 {
			fmt.Fprint(&rows, " ", f.Missing)
		}
	}
	return rows.String()
}

// checkRules ends the manager. Tasks outlive only a node that is killed or upgraded, so it then kills the worker, and
// starts it with the release's files.
func (s *storedSwarm) checkRules(t *testing.T) {
	enforced := func() {
		t.Helper()
		s.worker.waitSucceeds(connectFromClient("db", 80)...)
		s.worker.wantResult(s.worker.run(connectFromClient("db", 7)...), 1, "refused")
	}
	enforced()
	var outside string
	if s.release >= 6 {
		outside = s.serveOutside(t)
		s.worker.wantResult(s.worker.run(connectFromClient(outside, 443)...), 1, "refused")
	}
	container, rules := s.worker.must("ps", "-q", "--no-trunc", "--filter", "name=client"), s.storedRules(t)
	s.manager.kill()
	s.worker.kill()
	s.worker.putFile("discovery/rules.json", rules)
	if outside != "" {
		s.worker.putFile("sandboxes/lookups/"+container, s.read(t, "worker/s/sandboxes/lookups/"+s.facts["client"]))
	}
	upAsStored(s.worker)
	enforced()
	if outside != "" { // only the release's task has looked its name up
		s.worker.waitSucceeds(connectFromClient(outside, 443)...)
	}
}

// serveOutside listens on the address that the scene's name server gave for api.example.com.
func (s *storedSwarm) serveOutside(t *testing.T) (addr string) {
	t.Helper()
	machine := s.net.machines["guest"]
	err := machine.host.Do(func() error {
		l, err := net.Listen("tcp", hostPort(machine.public, 443))
		if err == nil {
			t.Cleanup(func() { l.Close() })
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return machine.public
}

// storedRules returns the release's rules.json, with the ID and the address of the present task of "client". Without a
// manager a node refuses clients that its file does not name.
func (s *storedSwarm) storedRules(t *testing.T) []byte {
	t.Helper()
	text := s.read(t, "worker/s/discovery/rules.json")
	var stored struct {
		Owners map[string]struct {
			Addrs   map[string]string
			Service struct{ Name string }
		}
	}
	if err := json.Unmarshal(text, &stored); err != nil {
		t.Fatal(err)
	}
	now := strings.Fields(s.worker.must("exec", "client.1", "sh", "-c", "echo $OVND_TASK_ID; getent hosts tasks.client"))
	var pairs []string
	for id, owner := range stored.Owners {
		for _, addr := range owner.Addrs {
			if old, present := strconv.Quote(addr), strconv.Quote(now[1]); owner.Service.Name == "client" {
				pairs = append(pairs, id, now[0], old, present, present, old)
			}
		}
	}
	return []byte(strings.NewReplacer(pairs...).Replace(string(text)))
}

// putFile writes a file of the state directory.
func (n *node) putFile(path string, content []byte) {
	n.t.Helper()
	if err := os.WriteFile(filepath.Join(n.stateDir, path), content, 0o600); err != nil {
		n.t.Fatal(err)
	}
}

func (s *storedSwarm) checkBackup(t *testing.T, format int) {
	n := s.restore(t, fmt.Sprintf("format%d.tar.gz", format))
	volumes := []string{"notes", "data"}[:format]
	for _, name := range volumes {
		if got, err := os.ReadFile(filepath.Join(n.stateDir, "volumes", name, "_data", "file")); string(got) != "the "+name+"\n" {
			t.Errorf("the volume %s has %q: %v", name, got, err)
		}
	}
	guest := s.newNode(t, n.host, "guest", "")
	guest.start("up", "--foreground", "--join", s.facts["invitation"], hostPort(n.addr, 2377))
	guest.waitReady()
	guest.waitPage("web")
}

// restore starts a manager from a backup, on another machine. It checks its identity, and the secret and the config.
func (f *fixture) restore(t *testing.T, backup string, args ...string) *node {
	t.Helper()
	n := f.newNode(t, lab.New(t).Host("machine"), "restored", "127.0.0.2")
	n.start(append([]string{"up", "--foreground", "--advertise-addr", n.addr, "--restore", filepath.Join(f.dir, backup)}, args...)...)
	n.waitReady()
	f.checkIdentity(n, "manager")
	n.serve("reader", "--constraint", "node.role==manager", "--secret", "password", "--config", "source=motd,target=/run/secrets/motd", "host", "sleep", "infinity")
	n.wantOutput("the secretthe config", "exec", "reader.1", "cat", "/run/secrets/password", "/run/secrets/motd")
	return n
}
