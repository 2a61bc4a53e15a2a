package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"github.com/docker/go-units"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// LowestPort returns the lowest port that this process may bind, or 0 if it may bind
// all. It tries to bind a port, without listening, because the process's own
// capabilities do not show the answer: it needs a capability in the user namespace that
// owns the network namespace.
func LowestPort() uint16 {
	data, err := os.ReadFile("/proc/sys/net/ipv4/ip_unprivileged_port_start")
	if err != nil {
		return 0
	}
	start, err := strconv.ParseUint(strings.TrimSpace(string(data)), 10, 16)
	if err != nil || start <= 1 {
		return 0
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return uint16(start)
	}
	defer unix.Close(fd) //nolint:errcheck // nothing was written
	err = unix.Bind(fd, &unix.SockaddrInet4{Port: int(start) - 1, Addr: [4]byte{127, 0, 0, 1}})
	if errors.Is(err, fs.ErrPermission) {
		return uint16(start)
	}
	return 0 // bound or in use: both mean that the port is permitted
}

// hostPortToAPI converts an open host-mode port for `service ps`.
func hostPortToAPI(p directory.Port) *swarmapi.PortConfig {
	return &swarmapi.PortConfig{
		Name:          p.Name,
		Protocol:      swarmapi.PortConfig_Protocol(p.Protocol),
		TargetPort:    uint32(p.Target),
		PublishedPort: uint32(p.Published),
		PublishMode:   swarmapi.PublishModeHost,
	}
}

// ulimitNames are the resource limits that a service may set.
var ulimitNames = []string{
	"core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice",
	"nofile", "nproc", "rss", "rtprio", "rttime", "sigpending", "stack",
}

// ownUlimits returns the value of LabelUlimits: this process's hard limits, except
// unlimited ones.
func ownUlimits() string {
	var limits []string
	for _, name := range ulimitNames {
		r, err := (&units.Ulimit{Name: name}).GetRlimit()
		if err != nil {
			continue
		}
		var own unix.Rlimit
		if err := unix.Getrlimit(r.Type, &own); err == nil && own.Max != unix.RLIM_INFINITY {
			limits = append(limits, fmt.Sprintf("%s=%d", name, own.Max))
		}
	}
	return strings.Join(limits, ",")
}
