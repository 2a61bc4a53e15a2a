package stacklink

import (
	"encoding/binary"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/netstack/congestion"
	"github.com/ovnd/ovnd/netstack/gvisorhooks"
)

// This file has how a sender steers gVisor: by its endpoint's settings, and by changes to the peer's ACKs.

const (
	maxSACKBlocks = 4
	sackBlockLen  = 8
	// rtoMargin is added to the round-trip times that gVisor measures, in its ticks of 1 ms. Linux
	// adds as much to its timeout. Without it, gVisor's expires during a fast retransmit.
	rtoMargin = 200
	// bufferWindows is the size of gVisor's send buffer in congestion windows. A recovery needs two,
	// and a writer wakes only when half of the buffer is free.
	bufferWindows = 4
	// bulkWindow is the congestion window in bytes from which a sender sizes that buffer.
	bulkWindow = 16 << 10
)

// A tuning has changes to the options of gVisor's endpoint.
type tuning struct {
	slowStart  bool
	bufferSize int // in bytes; 0 for no change
}

// apply takes the endpoint's lock.
func (t tuning) apply(ep *tcp.Endpoint) {
	if t.slowStart {
		restartSlowStart(ep)
	}
	if t.bufferSize > 0 {
		ep.SocketOptions().SetSendBufferSize(int64(t.bufferSize), true)
	}
}

// restartSlowStart undoes what gVisor's retransmission timer has done to its window. It takes the
// endpoint's lock.
func restartSlowStart(ep *tcp.Endpoint) {
	ep.LockUser()
	defer ep.UnlockUser()
	if snd := gvisorhooks.Sender(ep); snd != nil {
		resetWindow(snd)
	}
}

func resetWindow(snd *tcp.TCPSenderState) {
	snd.SndCwnd = max(snd.SndCwnd, tcp.InitialCwnd)
	snd.Ssthresh = tcp.InitialSsthresh
}

// isWindowProbe reports whether a segment of the stack probes a zero window: it has one byte, and lacks
// the PSH flag that all data has.
func isWindowProbe(p *stack.PacketBuffer, segment encap.TCP) bool {
	return segment.Flags() == encap.TCPFlagACK && p.Data().Size() == 1
}

// windowProbed restarts the slow start of a connection, with or without a sender. gVisor takes each
// probe for a timeout, and would continue with a slow start threshold of two packets.
func (t *senders) windowProbed(c connection) {
	go func() { // the caller holds the endpoint's lock
		if ep := c.endpoint(t.link.stack); ep != nil {
			restartSlowStart(ep)
		}
	}()
}

// sizeBufferLocked lets the send buffer grow with the sender's window. gVisor would go by its own,
// and reach the maximum on the slowest line.
func (s *sender) sizeBufferLocked() {
	window, limits := s.control.Window()*s.header.mss, s.table.buffers
	if window < bulkWindow || s.bufferSize >= min(bufferWindows*window, limits.Max) {
		return
	}
	s.bufferSize = min(max(2*s.bufferSize, limits.Default), limits.Max)
	s.tuning.bufferSize = s.bufferSize
}

// limitWindowLocked lowers the peer's window, so that at most about one congestion window waits in the
// sender. If gVisor handed over all its data, it would fall idle and return to its initial window.
func (s *sender) limitWindowLocked(segment encap.TCP) {
	unacked := s.control.Unacked()
	window := s.control.Window() * int(s.table.link.MTU())
	limit := (max(int(unacked.End-unacked.Start), window)+window)>>s.scale + 1
	if limit < int(segment.Window()) {
		header.TCP(segment).SetWindowSize(uint16(limit))
	}
}

// editEchoLocked sets the round-trip time that gVisor reads from an echoed timestamp: without a stall,
// which would raise its timeout for long, and with rtoMargin.
func (s *sender) editEchoLocked(now time.Duration, field []byte) {
	if s.header.ipLen != 0 {
		age := int32(s.header.timestamp(now) - binary.BigEndian.Uint32(field))
		addToTimestamp(field, max(age-int32(s.control.LongestRTT().Milliseconds()), 0))
	}
	addToTimestamp(field, -rtoMargin)
}

// hideLoss moves the SACK blocks from a segment's options to blocks, and passes the echoed timestamp to
// editEcho. gVisor counts no ACK without SACK blocks as a duplicate.
func hideLoss(options []byte, blocks []congestion.Range, editEcho func(field []byte)) []congestion.Range {
	for len(options) >= 2 && options[0] != header.TCPOptionEOL {
		kind, size := options[0], int(options[1])
		switch {
		case kind == header.TCPOptionNOP:
			size = 1
		case size < 2 || size > len(options):
			return blocks
		case kind == header.TCPOptionTS && size == header.TCPOptionTSLength:
			editEcho(options[size-4 : size])
		case kind == header.TCPOptionSACK:
			for b := options[2:size]; len(b) >= sackBlockLen; b = b[sackBlockLen:] {
				blocks = append(blocks, congestion.Range{Start: binary.BigEndian.Uint32(b), End: binary.BigEndian.Uint32(b[4:])})
			}
			for i := range size {
				options[i] = header.TCPOptionNOP
			}
		}
		options = options[size:]
	}
	return blocks
}
