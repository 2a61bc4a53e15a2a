//go:build unix

package budget

import (
	"math"

	"golang.org/x/sys/unix"
)

// MaxDescriptors returns the present limit of open files. prlimit(1) can change it at any time.
func MaxDescriptors() int {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return math.MaxInt32
	}
	return int(min(limit.Cur, math.MaxInt32))
}
