package e2e

import (
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestSidecarsHaveWhatTasksHave runs the same steps beside a guest and beside a member.
func TestSidecarsHaveWhatTasksHave(t *testing.T) {
	tier.CI(t)
	needsOrdinaryUser(t, "its nodes must not be allowed to add devices")
	t.Parallel()
	lab.Program(t, "curl")
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	m := newNode(t, hosts[0], "n1", addrs[0]).up("--proxy", "127.0.0.1")
	m.must("network", "create", "--attachable", "net")
	m.serve("db", "--network", "net", "--constraint", "node.hostname==n1", "--label", "ovnd.allow.7=worker*", "ovnd/whoami")
	expectError(t, m.run("service", "create", "-d", "--sidecar", "--name", "x", "--env", "PORTS=90x"), 1, "PORTS", `"90x"`)
	r := m.run("service", "create", "-d", "--sidecar", "--name", "x", "--network", "net", "--env", "PORT=80", "--label", "ovnd.allow.9090=db")
	if !strings.Contains(r.stderr+r.stdout, "ovnd.allow.9090 allows a port that the sidecars") {
		t.Errorf("a rule for a port that is not declared: %+v", r)
	}
	token := m.must("invite", "create", "-q", "pods", "--network", "net", "--service", "shop1", "--service", "worker1")
	for i, join := range [][]string{{"--join", token}, append(m.joinArgs(), "--advertise-addr", addrs[2])} {
		shop, worker := fmt.Sprint("shop", i+1), fmt.Sprint("worker", i+1)
		m.must("service", "create", "-d", "--sidecar", "--name", shop, "--network", "net", "--env", "PORT=80", "--env", "PORTS=9090")
		m.must("service", "create", "-d", "--sidecar", "--name", worker, "--network", "net")
		t.Run([]string{"guest", "member"}[i], func(t *testing.T) {
			t.Parallel()
			m, pod := m.of(t), newNode(t, hosts[i+1], fmt.Sprint("pod", i+1), addrs[i+1])
			pod.start(append([]string{"up", "--foreground", "--ephemeral", "--hostname", pod.name, "--service", shop + "=3000", "--service", worker}, join...)...)
			pod.waitReady()
			checkSidecarPorts(m, pod, shop)
			m.waitChecks(worker+" db:7", `ok +source +`+worker, `ok +port`)
			m.waitChecks(worker+" db:80", `fail +rules `)
			pod.waitChecks(worker+" db:7", `ok +port`)
			checkSidecarStop(t, pod)
		})
	}
}

// checkSidecarPorts: both declared ports answer, a third stays closed, and clients are not localhost.
func checkSidecarPorts(m, pod *node, service string) {
	for _, port := range []string{"3000", "9090", "9100"} {
		startApp(pod, port, false)
	}
	for _, port := range []string{"80", "9090"} {
		eventually.NoError(m.t, "port "+port+" answers", func() error {
			r := m.curl("socks5h://"+proxyAt, "http://"+service+":"+port+"/")
			if !strings.HasPrefix(line(r.stdout, "client"), pod.addr+":") {
				return fmt.Errorf("%+v", r)
			}
			return nil
		})
	}
	m.waitChecks("db "+service+":9100", `fail +port `, `PORTS=9100`)
}

// checkSidecarStop: the application's own connection works for a while after the sidecar has got SIGTERM.
func checkSidecarStop(t *testing.T, pod *node) {
	pod.attend(pod.command(t.Context(), "forward", "--all-users", "--network", "net", "7007", "db:7")).waitOutput("leads to")
	var conn net.Conn
	err := pod.host.Do(func() (err error) {
		conn, err = net.Dial("tcp", "127.0.0.1:7007")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	echo := func(when string) {
		_ = conn.SetDeadline(time.Now().Add(patience))
		_, _ = io.WriteString(conn, "#")
		for b := []byte{0}; b[0] != '#'; { // a greeting comes first
			if _, err := conn.Read(b); err != nil {
				t.Fatalf("%s the signal: %v", when, err)
			}
		}
	}
	echo("before")
	if err := pod.process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	time.Sleep(3 * time.Second) // a sidecar that does not wait has gone by then
	echo("after")
	conn.Close()
	<-pod.process.Done()
}
