package workload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/host/localsock"
	"github.com/ovnd/ovnd/internal/netplugin"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// A dockerDriver connects containers of this user's dockerd, for which the node is
// a network driver. It implements netplugin.DockerBackend.
type dockerDriver struct {
	runner *Runner
}

// dockerResolver is the address of Docker's own resolver in its containers.
var dockerResolver = sandbox.ResolverAddr.Addr()

// DockerDriver returns the handler for the calls of a dockerd.
func (r *Runner) DockerDriver() *netplugin.Docker {
	return &netplugin.Docker{Backend: dockerDriver{r}, Engine: localsock.PeerPID, Log: r.log}
}

// Reserve implements netplugin.DockerBackend.
func (d dockerDriver) Reserve(ctx context.Context, r netplugin.Request) (netplugin.Endpoint, error) {
	spec, err := d.runner.PrepareCommand(ctx, types.AttachRequest{
		ID: r.ID, Elsewhere: true, Networks: []types.AttachNetwork{{Target: r.Network}},
	})
	if err != nil {
		return netplugin.Endpoint{}, err
	}
	in := spec.Interfaces[0]
	return netplugin.Endpoint{Addr: in.Addrs[0], MAC: in.MAC}, nil
}

// Join implements netplugin.DockerBackend.
func (d dockerDriver) Join(ctx context.Context, id string, engine int, netns string) error {
	t := d.runner.Task(id)
	if t == nil {
		return cerrdefs.ErrNotFound.WithMessage("the endpoint has been released: start the container again")
	}
	t.mu.Lock()
	spec := t.net.sandbox()
	t.mu.Unlock()
	f, err := openNetns(engine, netns)
	if err == nil {
		return d.connect(ctx, spec, f, false)
	}
	if !errors.Is(err, errNoNetns) {
		return err
	}
	// Older versions of dockerd create the namespace after this call.
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), connectTimeout)
		defer cancel()
		f, err := waitNetns(ctx, engine, netns)
		if err == nil {
			err = d.connect(ctx, spec, f, true)
		}
		if err != nil {
			d.runner.log.Warn("cannot connect a container of Docker", "sandbox", id, "error", err)
			d.Release(id)
		}
	}()
	return nil
}

// connect connects the container in this network namespace. If the container is already
// starting, connect pauses it meanwhile.
func (d dockerDriver) connect(ctx context.Context, spec sandbox.Spec, netns *os.File, starting bool) error {
	into, err := sandbox.ContainerNamespace(netns)
	if err != nil {
		return err
	}
	defer into.Close()
	if starting {
		resume, err := into.Pause()
		if err == nil {
			defer resume()
		} else {
			d.runner.log.Warn("a container of Docker may start before it is connected", "sandbox", spec.ID, "error", err)
		}
	}
	into.Servers = append(into.Servers[:0], dockerResolver)
	into.OwnServers, into.OwnGateway = true, true
	return sandbox.AttachInBackground(ctx, spec, into)
}

var errNoNetns = errors.New("the container has no network namespace yet")

// openNetns opens a network namespace at a path in the file system of a process.
func openNetns(pid int, path string) (*os.File, error) {
	root, err := os.Open(filepath.Join("/proc", strconv.Itoa(pid), "root"))
	if err != nil {
		return nil, fmt.Errorf("open the file system of dockerd: %w: dockerd has to run as this user", err)
	}
	defer func() { _ = root.Close() }()
	fd, err := unix.Openat2(int(root.Fd()), path, &unix.OpenHow{Flags: unix.O_RDONLY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if errors.Is(err, unix.ENOENT) {
		return nil, errNoNetns
	}
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(fd), path)
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil || st.Type != unix.NSFS_MAGIC {
		_ = f.Close() // the file on which it will be mounted
		return nil, errors.Join(errNoNetns, err)
	}
	return f, nil
}

// waitNetns is like openNetns, but waits until the namespace exists.
func waitNetns(ctx context.Context, pid int, path string) (*os.File, error) {
	for {
		f, err := openNetns(pid, path)
		if !errors.Is(err, errNoNetns) {
			return f, err
		}
		if !backoff.Sleep(ctx, 2*time.Millisecond) {
			return nil, err
		}
	}
}

// Rename implements netplugin.DockerBackend. If another task has the name, it becomes an alias.
func (d dockerDriver) Rename(id, name string, aliases []string) error {
	t := d.runner.Task(id)
	if t == nil {
		return nil // it has ended
	}
	if other := d.runner.Named(name); other != nil && other != t {
		return t.Rename(t.Name(), append(aliases, name)...)
	}
	return t.Rename(name, aliases...)
}

// Release implements netplugin.DockerBackend.
func (d dockerDriver) Release(id string) {
	if t := d.runner.Task(id); t != nil {
		t.evict("Docker disconnected the container from the network")
	}
}
