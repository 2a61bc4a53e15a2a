package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestUpgradeKeepsPortsOpen: no client of a published port is refused during an upgrade, in ingress and in
// host mode. Only the exchange that the old node has in hand at its end may fail. A task that starts
// afterwards has none of the sockets.
func TestUpgradeKeepsPortsOpen(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := oneMachine(t)
	n := newNode(t, hosts[0], "n1", addrs[0]).upInBackground(ovndPath)
	n.serve("echo", "-p", "7000:7", "-p", "7000:7/udp", "-p", "mode=host,published=7001,target=7",
		"-p", "mode=host,published=7001,target=7,protocol=udp", "ovnd/whoami")
	upgraded := make(chan struct{})
	results := make(chan error)
	for _, network := range []string{"tcp", "udp"} {
		for _, port := range []int{7000, 7001} {
			go func() { results <- n.echoUntil(upgraded, network, port) }()
		}
	}
	func() {
		defer close(upgraded)
		n.upgrade()
	}()
	for range 4 {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}

	n.serve("later", "host", "sleep", "10000")
	if open := n.must("exec", "later.1", "sh", "-c", "ls -l /proc/[0-9]*/fd/ 2>/dev/null; true"); strings.Contains(open, "socket:") {
		t.Errorf("a task has sockets:\n%s", open)
	}
	n.must("service", "rm", "echo")
	eventually.NoError(n.t, "the port is closed with its service", func() error {
		if _, err := n.openEcho("tcp", 7000); !errors.Is(err, syscall.ECONNREFUSED) {
			return fmt.Errorf("a client gets: %w", err)
		}
		return nil
	})
}

// TestUpgradeWaitsForDevices: clients of a published port also wait for the devices of `network connect`, which the new
// node creates again for the shims of 0.8 and older.
func TestUpgradeWaitsForDevices(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	t.Run("copy", func(t *testing.T) { upgradeWithDevices(t, earlierProgram(t, "copy"), false) })
	t.Run("0.8", func(t *testing.T) {
		tier.Soak(t)
		upgradeWithDevices(t, earlierProgram(t, "2223e8f5"), true)
	})
}

func upgradeWithDevices(t *testing.T, earlier string, isOld bool) {
	n, _ := nodeWithOutside(t) // clients from loopback would only repeat their SYN
	n.upInBackground(earlier)
	n.must("image", "load", "-i", saveImage(t, "team/app:1", runtime.GOARCH))
	n.createBridge("mine")
	n.createBridge("app") // 0.8 moves the default route to the first name
	n.must("container", "run", "-d", "--name", "echo", "--network", "mine", "-p", "7000:7", "team/app:1")
	n.must("network", "connect", "app", "echo")
	if isOld {
		n.upgradeStepwise()
	}
	eventually.NoError(n.t, "the server answers", func() error {
		c, err := n.openEcho("tcp", 7000)
		if err == nil {
			c.Close()
		}
		return err
	})
	var clients sync.WaitGroup
	var failed atomic.Int32
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	clients.Go(func() {
		for backoff.Sleep(ctx, 50*time.Millisecond) {
			clients.Go(func() {
				if c, err := n.openEcho("tcp", 7000); err == nil {
					c.Close()
				} else if !errors.Is(err, os.ErrDeadlineExceeded) {
					failed.Add(1)
				}
			})
		}
	})
	n.upgrade()
	cancel()
	if clients.Wait(); failed.Load() > 3 { // the old node may have some in hand at its end
		t.Errorf("%d clients were reset", failed.Load())
	}
}

// echoUntil connects to a port of the node again and again, until done is closed. It forgives one exchange that
// fails without being refused.
func (n *node) echoUntil(done <-chan struct{}, network string, port int) error {
	var failures []error
	for {
		c, err := n.openEcho(network, port)
		if err == nil {
			_ = c.Close()
		} else {
			failures = append(failures, err)
		}
		if errors.Is(err, syscall.ECONNREFUSED) || len(failures) > 1 {
			return fmt.Errorf("%d/%s: %w", port, network, errors.Join(failures...))
		}
		select {
		case <-done:
			return nil
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// openEcho returns a connection to an echo server behind a port of the node, after one exchange.
func (n *node) openEcho(network string, port int) (c net.Conn, err error) {
	err = n.host.Do(func() error {
		c, err = net.DialTimeout(network, hostPort(n.addr, port), dialPatience)
		return err
	})
	if err != nil {
		return nil, err
	}
	if err := exchangeByte(c); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// exchangeByte sends a byte to an echo server, and reads until that returns.
func exchangeByte(c net.Conn) error {
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	_, err := c.Write([]byte{0})
	for buf, n := make([]byte, 512), 0; err == nil && !slices.Contains(buf[:n], 0); {
		n, err = c.Read(buf)
	}
	return err
}
