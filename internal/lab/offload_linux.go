package lab

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// features are the offloads of an interface: the name that ethtool(8) uses, and the
// commands of linux/ethtool.h that read and set it.
var features = []struct {
	name     string
	get, set uint32
}{
	{"tx", 0x16, 0x17},
	{"rx", 0x14, 0x15},
	{"sg", 0x18, 0x19},
	{"tso", 0x1e, 0x1f},
	{"gso", 0x23, 0x24},
	{"gro", 0x2b, 0x2c},
}

// Offloads returns the offloads of an interface that are on, by the names of
// ethtool -K.
func (h *Host) Offloads(dev string) (on []string, err error) {
	for _, f := range features {
		value, err := h.ethtool(dev, f.get, 0)
		if err == unix.EOPNOTSUPP { //nolint:errorlint // an errno as it is
			continue
		}
		if err != nil {
			return on, fmt.Errorf("lab: %s: offloads of %s: %w", h.name, dev, err)
		}
		if value != 0 {
			on = append(on, f.name)
		}
	}
	return on, nil
}

// SetOffload turns an offload of an interface on or off, as ethtool -K DEV NAME does.
func (h *Host) SetOffload(dev, name string, on bool) {
	h.tb.Helper()
	for _, f := range features {
		if f.name == name {
			var value uint32
			if on {
				value = 1
			}
			_, err := h.ethtool(dev, f.set, value)
			h.must("set "+name+" of "+dev, err)
			return
		}
	}
	h.tb.Fatalf("lab: no offload is called %q", name)
}

// LikeCard makes an interface of a veth pair treat packets as a network card does: it
// sends single segments, which the kernel cuts in software, and joins received ones by
// GRO. By default veth hands super-packets over whole. Call it for both ends.
func (h *Host) LikeCard(dev string) {
	h.tb.Helper()
	h.must("set gso_max_segs of "+dev, h.nl.LinkSetGSOMaxSegs(h.link(dev), 1))
	h.SetOffload(dev, "tso", false) // with it on, veth skips GRO at the other end
	h.SetOffload(dev, "gro", true)
}

// ethtool executes one command of linux/ethtool.h that reads or sets a number.
func (h *Host) ethtool(dev string, command, data uint32) (uint32, error) {
	value := struct{ command, data uint32 }{command, data} // struct ethtool_value
	err := h.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd) //nolint:errcheck // nothing was written
		request := struct {  // struct ifreq
			name [unix.IFNAMSIZ]byte
			data unsafe.Pointer
			_    [16]byte
		}{data: unsafe.Pointer(&value)}
		copy(request.name[:unix.IFNAMSIZ-1], dev)
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
			return errno
		}
		return nil
	})
	return value.data, err
}
