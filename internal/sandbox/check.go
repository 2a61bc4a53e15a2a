package sandbox

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/proc/allowance"
	"github.com/ovnd/ovnd/internal/sandbox/container"
	"github.com/ovnd/ovnd/internal/sandbox/container/confine"
	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// Check creates a sandbox and removes it. Its error says why this user cannot have
// sandboxes on this machine, and the remedy.
func Check(ctx context.Context) error {
	if err := sys.CheckTUN(sys.TUNPath); err != nil {
		return err
	}
	err := checkOnce(ctx, protocol.Config{PIDNS: true}, false)
	if errors.Is(err, protocol.ErrNoProc) { // try without a PID namespace, like Run and Start
		err = checkOnce(ctx, protocol.Config{}, false)
	}
	return err
}

// CheckContainers runs a container like those of a node without TUN. Its error says why this user cannot have
// containers, and how to fix it.
func CheckContainers(ctx context.Context) error { return CheckContainersWith(ctx, false) }

// CheckContainersWith runs a container with Docker's seccomp profile and a read-only root, whose program examines a file.
// Its interface is a TUN device if tun is set, and a veth pair otherwise. It also returns an error if the container
// runs only with [container.Root.NoProc].
func CheckContainersWith(ctx context.Context, tun bool) error {
	program, err := checkProgram()
	if err != nil {
		return err
	}
	c := &Container{Root: container.Root{Copy: true, ReadOnly: true, Files: []container.File{{Path: "/check", Data: program, Mode: 0o755}}}}
	if c.Confinement, err = confine.Docker(nil, nil); err != nil {
		return err
	}
	cfg := protocol.Config{PIDNS: true, Args: []string{"/check"}, Task: &Task{Container: c}}
	if err = checkOnce(ctx, cfg, !tun); !errors.Is(err, protocol.ErrNoProc) {
		return err
	}
	cfg.PIDNS, c.Root.NoProc = false, true
	return cmp.Or(checkOnce(ctx, cfg, !tun), allowance.ErrMaskedProc)
}

// checkProgram returns the program of CheckContainersWith.
func checkProgram() ([]byte, error) {
	path, buffer := []byte("/etc/hosts\x00"), make([]byte, 256)
	l := launch.New("/")
	l.Call("stat a file", unix.SYS_NEWFSTATAT, unix.AT_FDCWD, path, buffer, 0)
	l.Call("open a file", unix.SYS_OPENAT, unix.AT_FDCWD, path, unix.O_RDONLY)
	l.Call("read a file", unix.SYS_READ, launch.Result, buffer, len(buffer))
	l.Call("change a file's owner", unix.SYS_FCHOWNAT, unix.AT_FDCWD, path, 1, 1, 0)
	l.Call("exit", unix.SYS_EXIT_GROUP, 0)
	f, err := l.File()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	return io.ReadAll(f)
}

func checkOnce(ctx context.Context, cfg protocol.Config, veth bool) error {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { _ = null.Close() }()
	addr := netip.AddrFrom4([4]byte{192, 0, 2, 1}) // RFC 5737
	cfg.Check = true
	cfg.Spec = Spec{
		ID: strings.Repeat("0", protocol.IDLen), Name: "check",
		Interfaces: []Interface{{
			Name: "eth0", MTU: 1450, Queues: 1, Veth: veth, MAC: encap.EndpointMAC(addr),
			Addrs: []netip.Prefix{netip.PrefixFrom(addr, 32)},
		}},
		Resolver: true,
	}
	proc, control, err := startShim(cfg, Command{Stdin: null, Stdout: null, Stderr: null})
	if err != nil {
		return err
	}
	err = awaitShim(ctx, control, startTimeout)
	_ = proc.Process.Kill() // it may have ended
	// The kernel takes longer to remove the devices than the whole check has taken. The status does not matter.
	go func() { _ = proc.Wait() }()
	return err
}
