package gvisorhooks

import (
	"testing"

	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/internal/testutil/libsource"
)

const tcpipPackage, tcpPackage = "gvisor.dev/gvisor/pkg/tcpip", tcpipPackage + "/transport/tcp"

// The tests of package stacklink use these fields on open connections.
func TestFieldsExist(t *testing.T) {
	if ep := new(tcp.Endpoint); SendBufferUsed(ep) == nil || SACK(ep) == nil {
		t.Errorf("the send buffer's count is at %p, and the SACK blocks are at %p", SendBufferUsed(ep), SACK(ep))
	}
	gvisor := libsource.Load(t, tcpPackage)
	gvisor.Expect(tcpPackage+".Endpoint", " snd *sender ", 1)
	gvisor.Expect(tcpPackage+".sender", "struct { TCPSenderState ", 1)
	gvisor.Expect(tcpPackage+".Endpoint", " rcv *receiver ", 1)
	gvisor.Expect(tcpPackage+".receiver", " TCPReceiverState ", 1)
	gvisor.Expect(tcpPackage+".receiver", " closed bool ", 1)
	gvisor.Expect(tcpPackage+".TCPReceiverState", " PendingBufUsed int ", 1)
}

// TestFieldsAreNeeded fails when gVisor may have got a supported way to one of the fields.
func TestFieldsAreNeeded(t *testing.T) {
	const endpoint = tcpPackage + ".(*Endpoint)."
	gvisor := libsource.Load(t, tcpipPackage, tcpPackage)
	// Sender and OutOfOrderUsed.
	gvisor.Expect(tcpipPackage+".TCPInfoOption", "struct { RTT time.Duration RTTVar time.Duration RTO time.Duration State EndpointState "+
		"CcState CongestionControlState SndCwnd uint32 SndSsthresh uint32 ReorderSeen bool }", 1)
	// SendBufferUsed.
	gvisor.Expect(endpoint+"GetSockOptInt", "SendQueueSizeOption", 0)
	// SACK.
	gvisor.Expect(endpoint+"sendRaw", "if e.EndpointState() == StateEstablished && e.rcv.pendingRcvdSegments.Len() > 0", 1)
	// NextUnread.
	gvisor.Expect(tcpPackage+".(*receiver).handleRcvdSegment", "Urg", 0)
	gvisor.Expect(tcpPackage+".(*receiver).consumeSegment", "Urg", 0)
}
