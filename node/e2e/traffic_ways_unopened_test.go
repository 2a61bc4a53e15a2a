package e2e

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestUnopenedPort publishes TCP and UDP for servers that open only one of them. Their clients are served while the
// swarm still waits for the other port.
func TestUnopenedPort(t *testing.T) {
	tier.Full(t)
	needsOrdinaryUser(t, "its sidecars must not be allowed to add devices")
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "manager", addrs[0]).up()
	m.must("network", "create", "net")
	member, guest := newNode(t, hosts[1], "member", addrs[1]), newNode(t, hosts[2], "guest", addrs[2])
	member.start(append([]string{"up", "--foreground", "--hostname", "member", "--service", "member"}, m.joinArgs(noTUN...)...)...)
	member.waitReady()
	env := []string{agentEnv + "=1", journalEnv + "=" + os.DevNull}
	published := 8000
	create := func(name string, args ...string) {
		published++
		port := fmt.Sprint("--publish=", published, ":", wayPort)
		m.must(append([]string{"service", "create", "-d", "--name", name, "--network=net", port, port + "/udp"}, args...)...)
	}
	awaitAnswer := func(proto string) {
		eventually.NoError(t, "the open port answers", func() error {
			return m.host.Do(func() error { return askWayServer(proto, net.JoinHostPort(m.addr, strconv.Itoa(published))) })
		})
	}
	for _, at := range []string{"manager", "member"} {
		for _, proto := range wayProtocols {
			create(at+"-"+proto, "--constraint=node.hostname=="+at, "--env", env[0], "--env", env[1], "host", testProgram(t), "ways", wayPort+"/"+proto)
			awaitAnswer(proto)
			if state := m.must("service", "ps", "--format", "{{.CurrentState}}", at+"-"+proto); strings.HasPrefix(state, "Running") {
				t.Errorf("%s: the clients of %s have waited for the other protocol", at, proto)
			}
		}
	}
	for _, pod := range []*node{member, guest} {
		create(pod.name, "--sidecar")
		app := exec.Command(testProgram(t), "ways", wayPort+"/tcp")
		app.Env = append(os.Environ(), env...)
		pod.host.Start(app)
		if pod == guest {
			token := m.must("invite", "create", "-q", "pods", "--network", "net", "--service", "guest")
			pod.start("up", "--foreground", "--ephemeral", "--hostname", "guest", "--join", token, "--service", "guest")
		}
		awaitAnswer("tcp")
		isReady := func() bool { return pod.status().Sidecars[0].Ready }
		if isReady() {
			t.Errorf("sidecar %s: the clients of TCP have waited for UDP", pod.name)
		}
		eventually.True(t, "the sidecar stops waiting for UDP", isReady)
	}
}

// TestSidecarsRefuseClosedPorts closes the UDP port of one application after the other. Their TCP ports keep the instances
// ready, so only a refusal can move an answered flow.
func TestSidecarsRefuseClosedPorts(t *testing.T) {
	tier.Full(t)
	needsOrdinaryUser(t, "its sidecars must not be allowed to add devices")
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "manager", addrs[0]).up()
	m.must("network", "create", "net")
	m.must("service", "create", "-d", "--sidecar", "--name", "app", "--network=net", "-p=8000:"+wayPort, "-p=8000:"+wayPort+"/udp")
	member, guest := newNode(t, hosts[1], "member", addrs[1]), newNode(t, hosts[2], "guest", addrs[2])
	member.start(append([]string{"up", "--foreground", "--service", "app"}, m.joinArgs(noTUN...)...)...)
	guest.start("up", "--foreground", "--ephemeral", "--join", m.must("invite", "create", "-q", "pods", "--network", "net", "--service", "app"), "--service", "app")
	serve := func(pod *node, proto string) *lab.Process {
		app := exec.Command(testProgram(t), "ways", wayPort+"/"+proto)
		app.Env = append(os.Environ(), agentEnv+"=1", journalEnv+"="+os.DevNull)
		return pod.host.Start(app)
	}
	var flow net.Conn
	if err := m.host.Do(func() (err error) { flow, err = net.Dial("udp", net.JoinHostPort(m.addr, "8000")); return err }); err != nil {
		t.Fatal(err)
	}
	defer flow.Close()
	var (
		server *lab.Process
		last   []byte
	)
	serve(guest, "tcp")
	serve(member, "tcp")
	for _, pod := range []*node{guest, member, guest} {
		next := serve(pod, "udp")
		if server != nil {
			_ = server.Signal(syscall.SIGKILL) // the wait fails if it has no effect
		}
		eventually.NoError(t, "the flow has moved to the "+pod.name, func() error {
			name, err := roundTrip(flow, []byte(whoQuestion), echoPause)
			if err != nil || bytes.Equal(name, last) {
				return cmp.Or(err, errors.New("the former server answers"))
			}
			server, last = next, name
			return nil
		})
	}
}

// askWayServer waits briefly for the answer to a datagram, or for the greeting of a connection.
func askWayServer(proto, addr string) error {
	conn, err := net.DialTimeout(proto, addr, echoPause)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = roundTrip(conn, []byte(whoQuestion), echoPause)
	return err
}
