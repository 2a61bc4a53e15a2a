package lan

import (
	"encoding/binary"
	"errors"
	"net/netip"

	"github.com/ovnd/ovnd/encap"
)

// This file tracks the multicast groups of one host by IGMP snooping with a querier (RFC 4541). It reads versions 1 to
// 3 of IGMP (RFC 1112, RFC 2236, RFC 3376).
//
// Sources are not tracked. A host that wants any source of a group is a member, and its kernel filters out the other
// sources.

// ProtocolIGMP is IGMP's number in the IP header.
const ProtocolIGMP = 2

// ErrMalformedIGMP means that a message is too short, or has a wrong checksum or group.
var ErrMalformedIGMP = errors.New("igmp: malformed message")

// Types of messages.
const (
	typeQuery    = 0x11
	typeReportV1 = 0x12
	typeReportV2 = 0x16
	typeLeave    = 0x17
	typeReportV3 = 0x22
)

// Types of the group records of version 3 (RFC 3376 §4.2.12).
const (
	modeIsInclude = iota + 1
	modeIsExclude
	changeToInclude
	changeToExclude
	allowNewSources
	blockOldSources
)

const (
	headerLen = 8 // of a message, and of a group record
	queryLen  = 12
)

// A change is what a message says about a group.
type change uint8

const (
	joined change = iota
	left
	mayHaveLeft // the host has dropped some sources, and may have none left
)

// parse calls yield for each group of a message. A malformed record ends the message.
func parse(b []byte, yield func(group netip.Addr, c change)) error {
	if len(b) < headerLen || encap.Checksum(b, 0) != 0 {
		return ErrMalformedIGMP
	}
	c := joined
	switch b[0] {
	case typeReportV3:
		return parseRecords(b[headerLen:], int(binary.BigEndian.Uint16(b[6:])), yield)
	case typeLeave:
		c = left
	case typeReportV1, typeReportV2:
	default:
		return nil // a query, or a message between routers
	}
	group := netip.AddrFrom4([4]byte(b[4:]))
	if !group.IsMulticast() {
		return ErrMalformedIGMP
	}
	yield(group, c)
	return nil
}

func parseRecords(b []byte, count int, yield func(netip.Addr, change)) error {
	for range count {
		if len(b) < headerLen {
			return ErrMalformedIGMP
		}
		auxWords, sources := int(b[1]), int(binary.BigEndian.Uint16(b[2:]))
		size, group := headerLen+4*(sources+auxWords), netip.AddrFrom4([4]byte(b[4:]))
		if len(b) < size || !group.IsMulticast() {
			return ErrMalformedIGMP
		}
		switch kind := b[0]; {
		case kind == blockOldSources:
			yield(group, mayHaveLeft)
		case kind == modeIsExclude, kind == changeToExclude:
			yield(group, joined)
		case kind != modeIsInclude && kind != changeToInclude && kind != allowNewSources: // unknown types are ignored
		case sources > 0:
			yield(group, joined)
		case kind != allowNewSources:
			yield(group, left)
		}
		b = b[size:]
	}
	return nil
}

// IGMPQuery returns the IP packet of a general query of version 3, which hosts of the older versions answer too. Its
// source is 0.0.0.0, as for any switch without an address (RFC 4541 §2.1.1). Hosts have 100 ms to answer.
func IGMPQuery() []byte {
	const maxResponseCode = 1 // in tenths of a second
	routerAlert := []byte{0x94, 4, 0, 0}
	b := make([]byte, encap.IPv4HeaderLen+len(routerAlert)+queryLen)
	ip := encap.PutIPv4(b, netip.IPv4Unspecified(), netip.AddrFrom4([4]byte{224, 0, 0, 1}), ProtocolIGMP, len(b)-encap.IPv4HeaderLen)
	copy(ip.Payload(), routerAlert)
	ip[0]++   // the header length, in words
	ip[8] = 1 // TTL
	ip.UpdateChecksum()
	query := ip.Payload()
	query[0], query[1] = typeQuery, maxResponseCode
	query[8], query[9] = robustness, byte(queryInterval.Seconds())
	binary.BigEndian.PutUint16(query[2:], encap.Checksum(query, 0))
	return b
}
