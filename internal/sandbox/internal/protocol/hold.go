package protocol

import (
	"slices"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// hold handles NodeHold, and takes over the queues. Beyond the limits of an AttachMessage it holds no further device,
// so the next node creates that device again.
func (l *Link) hold(in model.Interface, queues []int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var interfaces []model.Interface
	var kept []int
	for _, old := range l.interfaces {
		own := l.queues[:old.Queues]
		l.queues = l.queues[old.Queues:]
		if old.EndpointID == in.EndpointID || len(queues) > 0 && old.Name == in.Name {
			sys.CloseFDs(own)
		} else {
			interfaces, kept = append(interfaces, old), append(kept, own...)
		}
	}
	l.interfaces, l.queues = interfaces, kept
	if more := append(slices.Clone(interfaces), in); len(queues) > 0 && validateInterfaces(more) == nil {
		l.interfaces, l.queues = more, append(kept, queues...)
	} else {
		sys.CloseFDs(queues)
	}
}

// HasPackets reports whether packets wait for the node at one of the devices.
func (l *Link) HasPackets() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return sys.Readable(l.queues)
}
