package stacklink

import (
	"encoding/binary"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/stacklink/congestion"
)

// This file has how a sender steers gVisor: by socket options, and by changes to the peer's ACKs.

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
		// Choosing an algorithm resets the slow start threshold. Reno has no HyStart to lower it again.
		reno := tcpip.CongestionControlOption("reno")
		_ = ep.SetSockOpt(&reno) // it fails only for unknown names
	}
	if t.bufferSize > 0 {
		ep.SocketOptions().SetSendBufferSize(int64(t.bufferSize), true)
	}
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

// hideLoss moves the SACK blocks from a segment's options to blocks, and ages the echoed timestamp by
// rtoMargin. gVisor counts no ACK without SACK blocks as a duplicate.
func hideLoss(options []byte, blocks []congestion.Range) []congestion.Range {
	for len(options) >= 2 && options[0] != header.TCPOptionEOL {
		kind, size := options[0], int(options[1])
		switch {
		case kind == header.TCPOptionNOP:
			size = 1
		case size < 2 || size > len(options):
			return blocks
		case kind == header.TCPOptionTS && size == header.TCPOptionTSLength:
			addToTimestamp(options[size-4:], -rtoMargin)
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
