package container

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"github.com/moby/sys/user"
)

// IDs are the subordinate user and group IDs that root has assigned to the user in
// /etc/subuid and /etc/subgid. With them a container has as many users as it needs:
// files have their real owners, and programs can change their user.
type IDs struct{ UIDs, GIDs []IDRange }

// An IDRange is a line of uid_map, user_namespaces(7).
type IDRange struct{ Inside, Outside, Count int }

// leastIDs is enough to include the user nobody, whose ID is 65534 on most systems.
const leastIDs = 65535

// FindIDs returns the user's subordinate IDs. The error says what is missing.
func FindIDs() (*IDs, error) {
	if os.Geteuid() == 0 {
		return nil, errors.New("root has no subordinate IDs")
	}
	for _, helper := range []string{"newuidmap", "newgidmap"} {
		if _, err := exec.LookPath(helper); err != nil {
			return nil, fmt.Errorf("no %s (package uidmap)", helper)
		}
	}
	uids, err := user.CurrentUserSubUIDs()
	if err != nil {
		return nil, err
	}
	gids, err := user.CurrentUserSubGIDs()
	if err != nil {
		return nil, err
	}
	ids := &IDs{UIDs: idRanges(os.Geteuid(), uids), GIDs: idRanges(os.Getegid(), gids)}
	if countIDs(ids.UIDs) < leastIDs || countIDs(ids.GIDs) < leastIDs {
		return nil, fmt.Errorf("/etc/subuid and /etc/subgid give this user fewer than %d IDs", leastIDs-1)
	}
	return ids, nil
}

// idRanges maps the user to root, and the subordinate IDs to all other IDs.
func idRanges(own int, sub []user.SubID) []IDRange {
	ranges := append(make([]IDRange, 0, 1+len(sub)), IDRange{0, own, 1})
	for _, s := range sub {
		ranges = append(ranges, IDRange{countIDs(ranges), int(s.SubID), int(s.Count)})
	}
	return ranges
}

func countIDs(ranges []IDRange) (n int) {
	for _, r := range ranges {
		n += r.Count
	}
	return n
}

// mapAll gives the user namespace of a process these IDs.
func (ids *IDs) mapAll(pid int) error {
	return errors.Join(mapIDs("newuidmap", pid, ids.UIDs), mapIDs("newgidmap", pid, ids.GIDs))
}

// mapIDs runs the helper that writes the ID map of a process's user namespace.
func mapIDs(helper string, pid int, ranges []IDRange) error {
	args := append(make([]string, 0, 1+3*len(ranges)), strconv.Itoa(pid))
	for _, r := range ranges {
		args = append(args, strconv.Itoa(r.Inside), strconv.Itoa(r.Outside), strconv.Itoa(r.Count))
	}
	if out, err := exec.Command(helper, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", helper, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// sameIDs maps the IDs inside of ranges to themselves. The kernel accepts no entry that
// spans several entries of the outer namespace.
func sameIDs(ranges []IDRange) string {
	var lines strings.Builder
	for _, r := range ranges {
		fmt.Fprintf(&lines, "%d %d %d\n", r.Inside, r.Inside, r.Count)
	}
	return lines.String()
}

// CommandNamespace returns the user namespace for a container's commands, with all IDs
// of this process's own namespace: that of [EnterNewNetwork], or else a new one. This
// process can enter it even without capabilities. The container's root has
// capabilities only in this namespace, not in those around it.
func (ids *IDs) CommandNamespace() (*os.File, error) {
	if owner, err := networkOwner(); owner != nil || err != nil {
		return owner, err
	}
	return newNamespace(ids, 0, "user")
}
