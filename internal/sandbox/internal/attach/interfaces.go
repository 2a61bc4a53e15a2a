package attach

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/netdev"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// AddInterface creates an interface in the network of a running sandbox, whose shim is
// pid, and returns its queues. See sandbox.AddInterface.
func AddInterface(pid int, in model.Interface) ([]*os.File, error) {
	if err := protocol.ValidateInterface(&in); err != nil {
		return nil, fmt.Errorf("interface %q: %w", in.Name, err)
	}
	return changeInterfaces(pid, devicesConfig{Spec: model.Spec{Name: in.Name, Interfaces: []model.Interface{in}}, Exact: true})
}

// RemoveInterface removes an interface from the network of a running sandbox, if it is there.
func RemoveInterface(pid int, name string) error {
	_, err := changeInterfaces(pid, devicesConfig{Spec: model.Spec{Name: name}, Exact: true, Remove: name})
	return err
}

// UpdateAddrs makes the interfaces of a running sandbox gain or lose IPv6. See sandbox.UpdateAddrs.
func UpdateAddrs(pid int, all []model.Interface) error {
	_, err := changeInterfaces(pid, devicesConfig{Spec: model.Spec{Interfaces: all}, Exact: true, Update: true})
	return err
}

// MoveDefaultRoute moves the default route of a running sandbox. See sandbox.MoveDefaultRoute.
func MoveDefaultRoute(pid int, all []model.Interface) error {
	_, err := changeInterfaces(pid, devicesConfig{Spec: model.Spec{Interfaces: all}, Exact: true, MoveRoute: true})
	return err
}

func changeInterfaces(pid int, cfg devicesConfig) ([]*os.File, error) {
	n, err := ProcessNamespace(pid)
	if err != nil {
		return nil, err
	}
	defer n.Close()
	message, fds, err := n.runDevices(cfg)
	if err != nil {
		return nil, err
	}
	var m devicesMessage
	if err := json.Unmarshal(message, &m); err != nil || m.Error != "" {
		sys.CloseFDs(fds)
		return nil, errors.Join(err, errors.New(m.Error))
	}
	files := make([]*os.File, len(fds))
	for i, fd := range fds {
		files[i] = os.NewFile(uintptr(fd), "queue of "+cfg.Spec.Name)
	}
	return files, nil
}

// change creates or updates the interfaces, or removes one, in this process's network namespace.
func (cfg *devicesConfig) change() (queues []*os.File, err error) {
	if cfg.Remove != "" {
		link, err := netlink.LinkByName(cfg.Remove)
		if err == nil {
			err = netlink.LinkDel(link)
		}
		_, absent := errors.AsType[netlink.LinkNotFoundError](err)
		if err != nil && !absent && !errors.Is(err, unix.ENODEV) {
			return nil, fmt.Errorf("remove interface %s: %w", cfg.Remove, err)
		}
		return nil, nil
	}
	if cfg.MoveRoute {
		return nil, netdev.MoveDefaultRoute(&cfg.Spec)
	}
	if cfg.Update {
		return nil, netdev.UpdateAddrs(&cfg.Spec)
	}
	for i := range cfg.Spec.Interfaces {
		q, err := netdev.Hotplug(&cfg.Spec.Interfaces[i])
		queues = append(queues, q...)
		if err != nil {
			return queues, fmt.Errorf("interface %s of network %s: %w", cfg.Spec.Interfaces[i].Name, cfg.Spec.Interfaces[i].NetworkName, err)
		}
	}
	return queues, nil
}
