package cluster

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// tmpfsEnv puts a child's state directory on a tmpfs of this many bytes, of which fillEnv
// bytes are in use.
const (
	tmpfsEnv = "OVND_CLUSTER_TMPFS"
	fillEnv  = "OVND_CLUSTER_FILL"
)

func mountSmallDisk(stateDir string) error {
	size := os.Getenv(tmpfsEnv)
	if size == "" {
		return nil
	}
	if err := os.MkdirAll(stateDir, 0o700); err != nil {
		return err
	}
	before, err := os.Open(stateDir)
	if err != nil {
		return err
	}
	defer before.Close()
	if err := syscall.Mount("tmpfs", stateDir, "tmpfs", 0, "mode=0700,size="+size); err != nil {
		return fmt.Errorf("tmpfs: %w", err)
	}
	if err := os.CopyFS(stateDir, os.DirFS(fmt.Sprintf("/proc/self/fd/%d", before.Fd()))); err != nil {
		return err
	}
	var fill int
	_, _ = fmt.Sscan(os.Getenv(fillEnv), &fill)
	return os.WriteFile(filepath.Join(stateDir, "fill"), make([]byte, fill), 0o600)
}

// inUserNamespace gives a child the right to mount.
func inUserNamespace() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{
		Pdeathsig:   syscall.SIGKILL,
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
}

func TestFullDisk(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ size, fill, want string }{
		{"8m", "0", "and a manager's raft log needs 24 MB: free space there or choose another with --state-dir"},
		{"64k", "65536", "cannot be written: "},
	} {
		n := startChildWith(t, testConfig(t, "127.0.0.2", testPort(t)), inUserNamespace(), tmpfsEnv+"="+tt.size, fillEnv+"="+tt.fill)
		if err := n.exited(); !strings.Contains(err, tt.want) {
			t.Errorf("disk of %s: ended with %q, want %q", tt.size, err, tt.want)
		}
	}
}

// A worker needs no disk space for a manager's log, also after a restart.
func TestWorkerOnSmallDisk(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	w := startChild(t, m.join("127.0.0.3", swarm.NodeRoleWorker)).ready()
	w.stop()
	startChildWith(t, w.cfg, inUserNamespace(), tmpfsEnv+"=8m").ready()
}

func TestIPv6Underlay(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "::1", testPort(t))).ready()
	cfg := m.join("::1", swarm.NodeRoleManager)
	port := testPort(t)
	cfg.Hostname = "second"
	cfg.ListenAddr = netip.AddrPortFrom(netip.IPv6Loopback(), port)
	cfg.AdvertiseAddr = cfg.ListenAddr
	w := startChild(t, cfg).ready()
	w.must(request{Op: "create", Create: network.CreateRequest{Name: "net", Attachable: true}}, nil)
	w.must(request{Op: "attach", Container: "c", Target: "net"}, nil)
	var node swarm.Node
	m.must(request{Op: "node", Target: "second"}, &node)
	if node.Status.Addr != "::1" || node.ManagerStatus.Addr != cfg.AdvertiseAddr.String() {
		t.Errorf("node: %+v", node)
	}
}

// A dead node keeps its address until it is removed from the swarm.
func TestRemoveDeadNode(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "net", Attachable: true}}, nil)
	w := startChild(t, m.join("127.0.0.3", swarm.NodeRoleWorker)).ready()
	var a model.Attachment
	w.must(request{Op: "attach", Container: "c1", Target: "net", Addrs: []string{"10.0.1.50"}}, &a)
	w.kill()
	sameAddr := request{Op: "attach", Container: "c2", Target: "net", Addrs: []string{"10.0.1.50"}}
	if err := m.call(sameAddr, nil); !strings.Contains(err, "is in use on network net by container c1") {
		t.Errorf("attach: %q", err)
	}
	m.must(request{Op: "rmnode", Target: "node-3", Force: true}, nil)
	eventually.True(t, "address free", func() bool { return m.call(sameAddr, nil) == "" })
}

// Many simultaneous attachments get one address each, and a graceful stop releases them.
func TestAttachMany(t *testing.T) {
	t.Parallel()
	m := startChild(t, testConfig(t, "127.0.0.2", testPort(t))).ready()
	m.must(request{Op: "create", Create: network.CreateRequest{Name: "net", Attachable: true}}, nil)
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		addrs = make(map[netip.Prefix]string)
	)
	for i := range 40 {
		wg.Go(func() {
			var a model.Attachment
			name := fmt.Sprintf("c%d", i)
			if err := m.attachPatiently(name, "net", &a); err != "" {
				t.Errorf("%s: %s", name, err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if other, taken := addrs[a.Addrs[0]]; taken {
				t.Errorf("%s and %s both have %s", name, other, a.Addrs[0])
			}
			addrs[a.Addrs[0]] = name
			if a.ContainerID != name {
				t.Errorf("%s got the attachment of %s", name, a.ContainerID)
			}
		})
	}
	wg.Wait()
	began := time.Now()
	if err, _ := m.stop(); err != "" {
		t.Errorf("stop: %s", err)
	}
	if took := time.Since(began); took >= detachTimeout && !tier.Soaking() {
		t.Skipf("busy machine: the stop took %v, and gives up releasing addresses after %v", took, detachTimeout)
	}
	m = m.restarted().ready()
	var atts []model.Attachment
	if m.must(request{Op: "attachments"}, &atts); len(atts) != 0 {
		t.Errorf("%d attachments after a graceful stop", len(atts))
	}
}

// attachPatiently attaches a container, and returns the error. On a busy machine the manager
// may need longer than a call waits: then it calls again, except in the long form.
func (c *child) attachPatiently(container, target string, a *model.Attachment) (err string) {
	c.t.Helper()
	for range 10 {
		began := time.Now()
		err = c.call(request{Op: "attach", Container: container, Target: target}, a)
		if err == "" || time.Since(began) < allocateTimeout || tier.Soaking() {
			break
		}
	}
	return err
}

func TestOnePerProcess(t *testing.T) {
	dir := t.TempDir()
	conf := func(name string) Config {
		return Config{StateDir: filepath.Join(dir, name), ControlSocket: filepath.Join(dir, "run", "s")}
	}
	c, err := New(conf("a"), nil, nil, nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := New(conf("b"), nil, nil, nil, nil, nil); err == nil {
		t.Error("a second Cluster was made")
	}
	c.Close()
	c, err = New(conf("a"), nil, nil, nil, nil, nil)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
}
