package proxy

import (
	"errors"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/tcp/listeners"
)

func TestSoleUserRule(t *testing.T) {
	const me, resolver = 501, 65
	alone, own := []uint32{0, resolver, nobodyUID, me}, []listeners.TableEntry{{Owner: me}}
	for _, tc := range []struct {
		what     string
		sockets  []listeners.TableEntry
		users    []uint32
		usersErr error
		admits   bool
		says     string
	}{
		{what: "a full list without the client", sockets: []listeners.TableEntry{{Owner: me}, {Owner: resolver}}, users: alone},
		{what: "alone", sockets: own, users: alone, admits: true, says: "accepts all local programs"},
		{what: "an empty list", users: alone, admits: true, says: "accepts all local programs"},
		{what: "a second person", sockets: own, users: []uint32{0, me, 502}, says: "user 502 has a process"},
		{what: "the guest account", sockets: own, users: []uint32{0, me, guestUID}, says: "user 201 has a process"},
		{what: "hidden processes", sockets: own, users: []uint32{me}, says: "hides the processes"},
		{what: "no processes", sockets: own, usersErr: errors.ErrUnsupported, says: "cannot be listed"},
	} {
		r := soleUserRule{
			self:         me,
			sockets:      func(bool) ([]listeners.TableEntry, error) { return tc.sockets, nil },
			processUsers: func() ([]uint32, error) { return tc.users, tc.usersErr },
		}
		if says := r.describe(); r.admits() != tc.admits || !strings.Contains(says, tc.says) || (says == "") != (tc.says == "") {
			t.Errorf("%s: admits %t, and says %q", tc.what, r.admits(), says)
		}
	}
}
