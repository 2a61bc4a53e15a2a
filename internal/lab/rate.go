package lab

import (
	"errors"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// SlowCard makes an interface send at most this many bits a second. Its queue is longer than any socket's buffer,
// and waiting packets count against that buffer, as with a real network card. It may be called again.
func (h *Host) SlowCard(tb Skipper, dev string, bits uint64) {
	tb.Helper()
	const burst, queue = 16 << 10, 32 << 20 // bytes
	err := h.nl.QdiscReplace(&netlink.Tbf{
		LinkIndex: h.link(dev).Attrs().Index, Handle: netlink.MakeHandle(1, 0), Parent: netlink.HANDLE_ROOT,
		Rate: bits / 8, Buffer: netlink.Xmittime(bits/8, burst), Limit: queue,
	})
	if errors.Is(err, unix.ENOENT) {
		Lacking(tb, "the kernel lacks the qdisc tbf")
	}
	h.must("limit the rate of "+dev, err)
}
