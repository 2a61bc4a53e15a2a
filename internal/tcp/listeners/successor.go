package listeners

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/ovnd/ovnd/internal/host/localsock"
)

// CheckAfter returns the error that a new process would get from listening on address after the process pid has ended.
// address is HOST:PORT or the path of a unix socket. If the port is free, CheckAfter binds it for a moment.
func CheckAfter(pid int, protocol, address string) error {
	if filepath.IsAbs(address) {
		return checkPath(address)
	}
	var socket io.Closer
	var err error
	if network := localsock.Family(protocol, address); protocol == "udp" {
		socket, err = net.ListenPacket(network, address)
	} else {
		socket, err = net.Listen(network, address)
	}
	if err == nil {
		return socket.Close()
	}
	if failed, ok := errors.AsType[*net.OpError](err); ok && errors.Is(err, syscall.EADDRINUSE) && !staysTaken(pid, protocol, failed.Addr) {
		return nil
	}
	return err
}

// staysTaken reports whether a process other than pid certainly has a socket that conflicts with addr.
func staysTaken(pid int, protocol string, addr net.Addr) bool {
	at, parseErr := netip.ParseAddrPort(addr.String())
	_, hiddenErr := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid)) // it fails for a program with file capabilities, for example
	if parseErr != nil || hiddenErr != nil {
		return false
	}
	sockets, _ := list(nil, map[int]bool{pid: true}) // after an error, no socket is known
	inTheWay := slices.DeleteFunc(At(sockets, protocol, at.Port()), func(s Socket) bool {
		return s.Addr.Addr() != at.Addr() && !s.Addr.Addr().IsUnspecified() && !at.Addr().IsUnspecified()
	})
	return len(inTheWay) > 0 && !slices.ContainsFunc(inTheWay, func(s Socket) bool { return s.Own })
}

func checkPath(path string) error {
	if info, err := os.Stat(path); err == nil && info.Mode().Type() != os.ModeSocket {
		return fmt.Errorf("%s exists, and is not a socket", path)
	}
	_, err := os.Stat(filepath.Dir(path))
	return err
}
