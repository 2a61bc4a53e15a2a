package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/containernetworking/cni/libcni"
	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// containerScript starts an agent like a container engine does: in separate namespaces,
// with the engine's resolv.conf. It attaches the agent to networks.
const containerScript = `
exec 3<&0
unshare -Urnm sh -c 'mount --bind "$RESOLV_CONF" /etc/resolv.conf && exec "$0" $AGENT_ARGS' "$AGENT" <&3 &
while [ "$(readlink /proc/$!/ns/net)" = "$(readlink /proc/self/ns/net)" ] || ! grep -q resolv.conf /proc/$!/mounts; do sleep 0.01; done
$ATTACH "$@" && wait`

// Ways to attach the container: by the command line, or by a CNI plugin.
const (
	byCommand = `"$0" attach -d --pid $!`
	byCNI     = `"$AGENT" cni /proc/$!/ns/net`
)

// engineServer is the address of the engine's resolver in a container.
const engineServer = "127.0.0.53"

// startContainer starts an agent in namespaces that ovnd did not create.
func (n *node) startContainer(how string, args ...string) *sandbox {
	n.t.Helper()
	exe := testProgram(n.t)
	conf := filepath.Join(filepath.Dir(n.stateDir), "resolv.conf")
	server := engineServer
	if how == byCNI {
		server = "127.0.0.11" // from the plugin's answer
	}
	if err := os.WriteFile(conf, []byte("nameserver "+server+"\n"), 0o644); err != nil { //nolint:gosec // like the original in /etc
		n.t.Fatal(err)
	}
	cmd := n.command(context.Background())
	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", strings.Replace(containerScript, "$ATTACH", how, 1), ovndPath}, args...)
	cmd.Env = append(cmd.Env, agentEnv+"=1", "AGENT="+exe, "RESOLV_CONF="+conf)
	s := n.attend(cmd)
	s.waitOutput("is attached")
	s.waitOutput("agent ready")
	return s
}

// serveEngineNames runs the engine's resolver, which knows one container.
func serveEngineNames() error {
	conn, err := net.ListenPacket("udp4", net.JoinHostPort(engineServer, "53"))
	if err != nil {
		return err
	}
	srv := &dns.Server{PacketConn: conn, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		m := new(dns.Msg).SetRcode(q, dns.RcodeNameError)
		if q.Question[0].Name == "engine-db." {
			m = new(dns.Msg).SetReply(q)
			if q.Question[0].Qtype == dns.TypeA {
				m.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: "engine-db.", Rrtype: dns.TypeA, Class: dns.ClassINET}, A: net.IPv4(172, 17, 0, 9)}}
			}
		}
		_ = w.WriteMsg(m)
	})}
	go func() { _ = srv.ActivateAndServe() }()
	return nil
}

// TestAttachedContainer connects a container of another engine to a plain and an
// encrypted network. It is an endpoint like any other, can still resolve its engine's
// names, and its connections survive a restart of the node.
func TestAttachedContainer(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	m := newNode(t, hosts[0], "n1", addrs[0]).up().tolerateAbsence()
	w := newNode(t, hosts[1], "n2", addrs[1]).up(m.joinArgs()...)
	m.must("network", "create", "--attachable", "net")
	m.must("network", "create", "--attachable", "--opt", "encrypted", "sec")
	c := w.startContainer(byCommand, "--network", "name=net,alias=also", "--network", "sec", "--name", "box")
	a := m.startAgent("--network", "net", "--network", "sec", "--name", "a")
	c.mustAsk(nil, "names")

	addr := a.waitNames("box.net", 1)[0]
	if also := a.waitNames("also", 1); also[0] != addr {
		t.Errorf("box has the address %s, its alias %s", addr, also)
	}
	if out := w.must("network", "inspect", "net"); !strings.Contains(out, `"Name": "box"`) || !strings.Contains(out, addr) {
		t.Errorf("the container is not on its network:\n%s", out)
	}
	if got := c.waitNames("engine-db", 1); got[0] != "172.17.0.9" {
		t.Errorf("the engine's name has the address %s", got)
	}
	for _, network := range []string{"net", "sec"} {
		a.mustAsk(nil, "ping", a.waitNames("box."+network, 1)[0], "1300")
		c.mustAsk(nil, "send", c.waitNames("a."+network, 1)[0], "1000000")
		a.mustAsk(nil, "send", a.waitNames("box."+network, 1)[0], "1000000")
	}
	c.open(c.waitNames("a.sec", 1)[0])
	c.mustAsk(nil, "exchange")
	w.kill()
	w.up()
	c.mustAsk(nil, "exchange")
	if got := c.waitNames("a", 1); !slices.Equal(got, c.waitNames("a.net", 1)) {
		t.Errorf("after the restart a has the address %s", got)
	}

	c.stdin.Close() // ends the agent, and with it the container
	m.waitAddressFree("net", addr)
	r := w.run("attach", "--pid", "1", "--network", "net")
	expectError(t, r, 1, "--pid")
	subtests(t, m)("CNI plugin", func(t *testing.T) { cniPlugin(t, m, a) })
}

// cniPlugin connects a container like nerdctl and Kubernetes do.
func cniPlugin(t *testing.T, m *node, a *sandbox) {
	needsOrdinaryUser(t, "root cannot install the plugin")
	m.must("plugin", "install", "cni")
	c := m.startContainer(byCNI, "net", "cnibox")
	addr := a.waitNames("cnibox.net", 1)[0]
	if also := a.waitNames("cni-alias", 1); also[0] != addr {
		t.Errorf("cnibox has the address %s, its alias %s", addr, also)
	}
	c.mustAsk(nil, "send", c.waitNames("a.net", 1)[0], "100000")
	c.stdin.Close()
	m.waitAddressFree("net", addr)
	m.must("plugin", "remove", "cni")
}

// cniMain calls CNI plugins. args are a network namespace, a network from `ovnd plugin
// install cni`, and the container's name.
func cniMain(args []string) {
	home := os.Getenv("HOME")
	list, err := libcni.ConfListFromFile(filepath.Join(home, ".config/cni/net.d/ovnd-"+args[1]+".conflist"))
	if err == nil {
		plugins := libcni.NewCNIConfigWithCacheDir([]string{filepath.Join(home, ".local/libexec/cni")}, filepath.Join(home, "cni"), nil)
		_, err = plugins.AddNetworkList(context.Background(), list, &libcni.RuntimeConf{
			ContainerID: args[2], NetNS: args[0], IfName: "eth0", Args: [][2]string{{"K8S_POD_NAME", args[2]}, {"IgnoreUnknown", "1"}},
			CapabilityArgs: map[string]any{"aliases": map[string][]string{args[1]: {"cni-alias"}}},
		})
	}
	if err != nil {
		fmt.Println("cni:", err)
		os.Exit(1)
	}
	fmt.Println(args[2], "is attached")
	os.Exit(0)
}
