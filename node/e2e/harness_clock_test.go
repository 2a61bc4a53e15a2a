package e2e

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"runtime"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/internal/lab"
)

// Neither time namespaces nor libfaketime move the wall clock of a Go program. So these helpers change the
// constant that time.Now adds to it: the seconds from 1885 to 1970.

// loadAddress is where the kernel maps the start of a Go program for amd64.
const loadAddress = 0x400000

// clockCode returns the instructions that add the constant, for a clock that is some days ahead.
func clockCode(days int) []byte {
	const unixToWall = 2682288000
	code := binary.LittleEndian.AppendUint32([]byte{0xbe}, uint32(unixToWall+days*86400)) // MOVL $constant, SI
	return append(code, 0x48, 0x01, 0xc6)                                                 // ADDQ AX, SI
}

// daysTo1970 sets a clock to the first days of 1970.
func daysTo1970() int { return -int(time.Now().Unix() / 86400) }

// clockOffset returns the position of clockCode in the program under test, or -1.
var clockOffset = sync.OnceValue(func() int {
	program, _ := os.ReadFile(ovndPath) // then it has no such code
	if bytes.Count(program, clockCode(0)) != 1 {
		return -1
	}
	return bytes.Index(program, clockCode(0))
})

func needsClock(t *testing.T) {
	t.Helper()
	switch {
	case runtime.GOARCH != "amd64" || os.Getenv("OVND_RACE") != "":
		t.Skip("the clock moves only in plain builds for amd64")
	case clockOffset() < 0:
		lab.Lacking(t, "this version of Go has other code in time.Now")
	}
}

// setClock makes the next commands of some nodes run with a clock that is some days ahead.
func setClock(days int, nodes ...*node) {
	path := fmt.Sprintf("%s%+d", ovndPath, days)
	// A child of another test that inherits the open file would make it "busy". The lock also serialises the copies.
	syscall.ForkLock.Lock()
	defer syscall.ForkLock.Unlock()
	if _, err := os.Stat(path); err != nil {
		program, err := os.ReadFile(ovndPath)
		if err == nil {
			copy(program[clockOffset():], clockCode(days))
			err = os.WriteFile(path, program, 0o755) //nolint:gosec // a program
		}
		if err != nil {
			nodes[0].t.Fatal(err)
		}
	}
	for _, n := range nodes {
		n.exe = path
	}
}

// jumpClock is setClock for nodes that run.
func jumpClock(days int, nodes ...*node) {
	setClock(days, nodes...)
	for _, n := range nodes {
		memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", n.process.Pid()), os.O_WRONLY, 0)
		if err == nil {
			_, err = memory.WriteAt(clockCode(days), int64(loadAddress+clockOffset()))
			memory.Close()
		}
		if err != nil {
			n.t.Skipf("this kernel does not let a test change the clock of its running child: %v", err)
		}
	}
}
