package e2e

import (
	"errors"
	"io"
	"net"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestUpgradeResets: the connections of published ports end with a reset at an upgrade from the previous release, and on
// the way back. That release then ends its own connections in good order.
func TestUpgradeResets(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	earlier := newestRelease(t)
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(earlier)
	n.must("network", "create", "-d", "overlay", "--attachable", "net")
	n.serve("echo", "--network", "net", "-p", "7000:7", "-p", "mode=host,published=7001,target=7", "ovnd/whoami")
	n.expectResets("the upgrade", n.upgrade)

	nc := n.attend(n.command(t.Context(), "nc", "--network", "net", "echo", "7"))
	io.WriteString(nc.stdin, "first half\n")
	nc.waitOutput("first half")
	n.expectResets("the way back", func() { n.replaceBy(earlier) })
	if exit, _ := errors.AsType[*exec.ExitError](nc.process.Wait()); exit == nil || exit.ExitCode() != 1 || !strings.Contains(nc.out.String(), "reset") {
		t.Errorf("nc has ended with %v, want status 1 and a reset:\n%s", exit, nc.out)
	}

	for _, c := range n.openPublishedEchoes() {
		c.(*net.TCPConn).CloseWrite()
		if _, err := io.ReadAll(c); err != nil {
			t.Errorf("after the way back %v ends with %v, want an EOF", c.RemoteAddr(), err)
		}
	}
}

func (n *node) expectResets(step string, cut func()) {
	n.t.Helper()
	conns := n.openPublishedEchoes()
	cut()
	for _, c := range conns {
		if _, err := io.ReadAll(c); !errors.Is(err, syscall.ECONNRESET) {
			n.t.Errorf("at %s %v ends with %v, want a reset", step, c.RemoteAddr(), err)
		}
	}
}

// openPublishedEchoes returns a connection via the mesh and one in host mode, which end with the test.
func (n *node) openPublishedEchoes() (conns []net.Conn) {
	n.t.Helper()
	for _, port := range []int{7000, 7001} {
		var c net.Conn
		eventually.NoError(n.t, "the port answers", func() (err error) {
			c, err = n.openEcho("tcp", port)
			return err
		})
		n.t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(3 * dialPatience))
		conns = append(conns, c)
	}
	return conns
}
