package dataplane

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/dataplane/udp"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
)

func TestMarksAndTruncation(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		r.port("a", "10.0.0.2", PortConfig{})
		w, one := r.workers[0], inVXLAN(buildFrame(udpIn+" 1400"))
		handle := func(m udp.Message) {
			m.From, m.SegSize = n2, len(one)
			w.in.message(r.table.Load(), m)
			w.in.endRun()
			w.in.joiner.Flush()
			w.flush()
		}
		handle(udp.Message{Data: slices.Concat(one, one[:100]), Truncated: true})
		r.expect("a: "+udpIn, "drop truncated 1")

		w.in.mark(r.table.Load(), slices.Clone(one))
		handle(udp.Message{Data: slices.Clone(one), ECN: encap.ECNCE})
		handle(udp.Message{Data: slices.Clone(one)})
		r.expect("drop queue 1", "drop ecn 1", "a: "+udpIn)
	})
}

func TestMSSFitsNetworkAndPath(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		const out, in = "SYN 10.0.0.2:1000 > 10.0.0.20:80", "SYN-ACK 10.0.0.20:80 > 10.0.0.2:1000"
		withMSS := func(text string) []byte { // of 9,000 bytes, and with a partial checksum
			frame := append(buildFrame(text), 2, 4, 0x23, 0x28)
			ip := encap.IPv4(frame[encap.EthernetHeaderLen:])
			ip.SetTotalLen(len(ip))
			ip.UpdateChecksum()
			tcp := encap.TCP(ip.Payload())
			tcp[12] = byte(len(tcp) / 4 << 4)
			tcp.SetChecksum(uint16(ip.PseudoSum(encap.ProtocolTCP, len(tcp))))
			return frame
		}
		mssAt := func(name string) uint16 { return binary.BigEndian.Uint16(r.last[name][len(r.last[name])-2:]) }
		r.change(withIdentity)
		r.SetPathMTU(n2, 1200+encap.PlainOverhead)
		super := withMeta(withMSS(out)[encap.EthernetHeaderLen:])
		pkt.Meta{Flags: pkt.NeedsChecksum, CsumStart: encap.IPv4HeaderLen, CsumOffset: encap.TCPChecksumOffset}.Put(super)
		r.sendSuper(r.port("a", "10.0.0.2", PortConfig{}), super)
		r.arrive("n2", inVXLAN(withMSS(in)))
		r.expect("wake", "n2: "+out, "a: "+in)
		equal(t, "outbound MSS", mssAt("n2"), 1160)
		equal(t, "inbound MSS", mssAt("a"), 1410)
	}, withSessions)
}

func TestFailingSocketDoesNotSpin(t *testing.T) {
	withRig(t, func(t *testing.T, r *rig) {
		for _, call := range []uint32{unix.SYS_RECVMSG, unix.SYS_RECVMMSG} {
			lab.FailCall(t, call, 0, unix.ENOMEM)
		}
		equal(t, "pause", took(func() { r.receive("n2", udpIn) }), 10*time.Millisecond)
	})
}
