package container

import (
	"encoding/binary"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/sandbox/container/launch"
)

// A Filter is a seccomp program for the kernel.
type Filter []unix.SockFilter

// program returns f as the kernel's struct sock_fprog, include/uapi/linux/filter.h.
func (f Filter) program() launch.Pointer {
	rows := make([]byte, 0, 8*len(f))
	for _, i := range f {
		rows = binary.NativeEndian.AppendUint16(rows, i.Code)
		rows = append(rows, i.Jt, i.Jf)
		rows = binary.NativeEndian.AppendUint32(rows, i.K)
	}
	head := binary.NativeEndian.AppendUint16(nil, uint16(len(f)))
	return launch.Pointer{Buffer: append(head, make([]byte, 14)...), Offset: 8, Data: rows}
}

func descriptorPath(f *os.File) string { return fmt.Sprintf("/proc/self/fd/%d", f.Fd()) }

// lastCapability returns the highest capability that the kernel knows.
var lastCapability = sync.OnceValue(func() int {
	b, err := os.ReadFile("/proc/sys/kernel/cap_last_cap")
	if err == nil {
		if n, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil {
			return n
		}
	}
	return unix.CAP_LAST_CAP
})
