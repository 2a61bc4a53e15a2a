package users

import (
	"testing"

	"golang.org/x/sys/unix"
)

// TestChanges follows credentials(7). apt and sshd check that they cannot become root again.
func TestChanges(t *testing.T) {
	const no = unchanged
	for _, c := range []struct {
		name       string
		from, want ids
		change     change
		args       [3]uint32
		errno      unix.Errno
	}{
		{"setuid by root", sameIDs(0), sameIDs(7), (*ids).set, [3]uint32{7}, 0},
		{"setuid back to root", sameIDs(7), sameIDs(7), (*ids).set, [3]uint32{0}, unix.EPERM},
		{"setuid to the saved ID", ids{7, 7, 0, 7}, ids{7, 0, 0, 0}, (*ids).set, [3]uint32{0}, 0},
		{"seteuid", sameIDs(0), ids{0, 7, 0, 7}, (*ids).setAll, [3]uint32{no, 7, no}, 0},
		{"setresuid to a stranger", ids{7, 8, 9, 8}, ids{7, 8, 9, 8}, (*ids).setAll, [3]uint32{no, 9, 1}, unix.EPERM},
		{"setreuid drops the saved ID", sameIDs(0), sameIDs(7), (*ids).setRealEffective, [3]uint32{7, 7}, 0},
		{"setreuid to the real ID keeps it", ids{7, 0, 0, 0}, ids{7, 7, 0, 7}, (*ids).setRealEffective, [3]uint32{no, 7}, 0},
		{"setfsuid to a stranger", sameIDs(7), sameIDs(7), (*ids).setFiles, [3]uint32{8}, 0},
	} {
		got := c.from
		r := c.change(&got, c.from.effective == 0, c.args[0], c.args[1], c.args[2])
		if got != c.want || r.errno != c.errno {
			t.Errorf("%s: %v and %v, want %v and %v", c.name, got, r.errno, c.want, c.errno)
		}
	}
}
