package netstack

import (
	"github.com/ovnd/ovnd/dataplane/drops"
)

// watchStack adds the packets that gVisor and its link drop to d, until stop is called.
func watchStack(d *drops.Counters, l *eventLoop) (stop func()) {
	stats, link := l.stack.Stats(), l.out.link
	stops := []func(){
		d.Watch(drops.StackBufferFull, l.udp.Overflows),
		d.Watch(drops.StackReassembly, link.Incomplete),
		d.Watch(drops.StackMalformed, func() uint64 {
			l := link.Stats()
			return l.Malformed + l.BadChecksum + stats.IP.MalformedPacketsReceived.Value() + stats.IP.InvalidSourceAddressesReceived.Value() +
				stats.IP.InvalidDestinationAddressesReceived.Value() + stats.UDP.MalformedPacketsReceived.Value() + stats.UDP.ChecksumErrors.Value()
		}),
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}
