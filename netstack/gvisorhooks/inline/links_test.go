package inline

import (
	"testing"

	"github.com/ovnd/ovnd/internal/testutil/libsource"
)

// TestSameAsGVisor compares links_unsafe.go with gVisor's source, and fails too when the package may be needless.
func TestSameAsGVisor(t *testing.T) {
	const tcp = "gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	gvisor := libsource.Load(t, tcp)
	gvisor.CheckLinks("links_unsafe.go")
	gvisor.Expect(tcp+".handshake", "struct { ep *Endpoint ", 1)
	gvisor.Expect(tcp+".Forwarder", " listen *listenContext ", 1)

	// gVisor still starts a goroutine for each handshake, and passes each segment to another one.
	gvisor.Expect(tcp+".(*Forwarder).HandlePacket", "go f.handler(", 1)
	gvisor.Expect(tcp+".(*dispatcher).queuePacket", "if !ep.isOwnedByUser() { d.selectProcessor(id).queueEndpoint(ep) }", 1)
}
