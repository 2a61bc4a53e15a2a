package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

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
