package overlay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/veth"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// A vethPort connects a container's veth pair to the switch, as a port like those of
// network stacks.
type vethPort struct {
	device *veth.Device
	wire   stackWire
	reader *subsystem.Subsystem
}

// startVethPort takes over the only queue of cfg, even if it fails.
func startVethPort(log *slog.Logger, m *Membership, cfg dataplane.PortConfig) (*vethPort, error) {
	device, err := veth.Adopt(cfg.Queues[0], veth.Config{MAC: cfg.MAC, Addr: cfg.Addrs[0], Alias: cfg.Alias, PID: cfg.PID, Dropped: m.drops.SocketFull})
	if err != nil {
		return nil, err
	}
	p := &vethPort{device: device}
	err = p.wire.connect(m.sw, dataplane.StackPortConfig{
		NetworkID: cfg.NetworkID, EndpointID: cfg.EndpointID, Name: cfg.Name, MAC: cfg.MAC, Addrs: cfg.Addrs, MTU: cfg.MTU, Deliver: device.Deliver,
		Meter: cfg.Meter, Sandbox: cfg.Sandbox,
	})
	if err != nil {
		return nil, errors.Join(err, device.Close())
	}
	p.reader = subsystem.Start(context.Background(), "device of "+cfg.Name, func(context.Context) error {
		if err := device.Run(p.wire.send); err != nil {
			log.Info("the device of a port was removed", "port", cfg.Name, "error", err)
		}
		return nil
	})
	return p, nil
}

// Close implements [io.Closer].
func (p *vethPort) Close() error {
	err := errors.Join(p.wire.close(), p.device.Close(), p.reader.Stop(stackTimeout))
	if err != nil {
		return fmt.Errorf("veth pair: %w", err)
	}
	return nil
}
