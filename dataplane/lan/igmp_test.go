package lan

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/ovnd/ovnd/encap"
)

var group = []byte{239, 1, 2, 3}

// message sets the checksum of its parts.
func message(parts ...[]byte) []byte {
	b := slices.Concat(parts...)
	if len(b) >= 4 {
		b[2], b[3] = 0, 0
		binary.BigEndian.PutUint16(b[2:], encap.Checksum(b, 0))
	}
	return b
}

func simple(kind byte, group []byte) []byte { return message([]byte{kind, 0, 0, 0}, group) }

func report(kind, sources byte) []byte {
	return message([]byte{typeReportV3, 0, 0, 0, 0, 0, 0, 1, kind, 1, 0, sources}, group, make([]byte, 4*sources+4))
}

func TestLearn(t *testing.T) {
	for name, c := range map[string]struct {
		message        []byte
		joins, remains bool // as a new host, and as a member
		err            error
	}{
		"version 1":      {simple(typeReportV1, group), true, true, nil},
		"version 2":      {simple(typeReportV2, group), true, true, nil},
		"leave":          {simple(typeLeave, group), false, false, nil},
		"query":          {simple(typeQuery, group), false, true, nil},
		"link-local":     {simple(typeReportV2, []byte{224, 0, 0, 251}), false, true, nil},
		"to exclude":     {report(changeToExclude, 0), true, true, nil},
		"is exclude":     {report(modeIsExclude, 1), true, true, nil},
		"some sources":   {report(modeIsInclude, 2), true, true, nil},
		"new sources":    {report(allowNewSources, 1), true, true, nil},
		"no new sources": {report(allowNewSources, 0), false, true, nil},
		"no sources":     {report(changeToInclude, 0), false, false, nil},
		"fewer sources":  {report(blockOldSources, 1), false, true, nil},
		"unknown record": {report(9, 1), false, true, nil},
		"unicast":        {simple(typeReportV2, []byte{10, 0, 0, 1}), false, true, ErrMalformedIGMP},
		"cut":            {message(report(modeIsInclude, 2)[:24]), false, true, ErrMalformedIGMP},
		"checksum":       {append(simple(typeLeave, group), 1), false, true, ErrMalformedIGMP},
	} {
		var fresh, member Groups
		member.Learn(simple(typeReportV2, group), time.Now())
		member.Learn(c.message, time.Now())
		_, err := fresh.Learn(c.message, time.Now())
		if !errors.Is(err, c.err) || len(fresh.Groups()) == 1 != c.joins || len(member.Groups()) == 1 != c.remains {
			t.Errorf("%s: a new host has %v, a member %v, error %v", name, fresh.Groups(), member.Groups(), err)
		}
	}
}

// silence ticks until the host has no group. It returns the time that takes, and the number of queries.
func silence(h *Groups, since time.Time) (_ time.Duration, queries int) {
	for now := since; ; {
		query, _, next := h.Tick(now)
		if len(h.Groups()) == 0 {
			return now.Sub(since), queries
		}
		if query {
			queries++
		}
		now = next
	}
}

func TestSilentHostLeaves(t *testing.T) {
	var h Groups
	now := time.Unix(30, 0)
	h.Learn(simple(typeReportV1, group), now)
	if got := fmt.Sprint(silence(&h, now)); got != "2m15s 4" {
		t.Errorf("a new host: %s", got)
	}
	now = now.Add(memberTimeout)
	h.Learn(report(allowNewSources, 1), now)
	h.Learn(report(blockOldSources, 1), now)
	if got := fmt.Sprint(silence(&h, now)); got != "2s 2" {
		t.Errorf("after giving up a source: %s", got)
	}
}

// FuzzLearn: a host has only multicast groups, and no more than its message has room for.
func FuzzLearn(f *testing.F) {
	for _, b := range [][]byte{nil, simple(typeReportV1, group), simple(typeLeave, group), report(modeIsInclude, 2), IGMPQuery()[24:]} {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var h Groups
		h.Learn(message(b), time.Now())
		groups := h.Groups()
		if len(groups) > min(MaxGroups, len(b)/headerLen) || slices.ContainsFunc(groups, func(a netip.Addr) bool { return !a.IsMulticast() }) {
			t.Fatalf("%x gives %v", b, groups)
		}
	})
}
