package sandbox

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/sandbox/internal/sys"
)

// Check creates a sandbox and removes it. Its error says why this user cannot have
// sandboxes on this machine, and the remedy.
func Check(ctx context.Context) error {
	if err := sys.CheckTUN(sys.TUNPath); err != nil {
		return err
	}
	err := checkOnce(ctx, true, false)
	if errors.Is(err, protocol.ErrNoProc) { // try without a PID namespace, like Run and Start
		err = checkOnce(ctx, false, false)
	}
	return err
}

// CheckContainers creates a sandbox like those of containers on a machine without TUN,
// and ends it. Its error says why this user cannot have containers, and how to fix it.
func CheckContainers(ctx context.Context) error {
	err := checkOnce(ctx, true, true)
	if errors.Is(err, protocol.ErrNoProc) {
		return fmt.Errorf("parts of /proc are masked: if this is a container, start it with --security-opt systempaths=unconfined: %w", err)
	}
	return err
}

func checkOnce(ctx context.Context, pidns, veth bool) error {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { _ = null.Close() }()
	addr := netip.AddrFrom4([4]byte{192, 0, 2, 1}) // RFC 5737
	cfg := protocol.Config{
		Check: true, PIDNS: pidns,
		Spec: Spec{
			ID: strings.Repeat("0", protocol.IDLen), Name: "check",
			Interfaces: []Interface{{
				Name: "eth0", MTU: 1450, Queues: 1, Veth: veth, MAC: encap.EndpointMAC(addr),
				Addrs: []netip.Prefix{netip.PrefixFrom(addr, 32)},
			}},
			Resolver: true,
		},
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
