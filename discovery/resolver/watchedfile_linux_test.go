package resolver

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
)

func TestFileHoldsDuringAShortage(t *testing.T) {
	w := watchedFile{path: os.DevNull}
	lab.FailCall(t, unix.SYS_OPENAT, 0, unix.EMFILE)
	if _, changed, err := w.poll(); changed || err != nil || w.info != nil {
		t.Errorf("changed: %t, %v; it counts as read: %t", changed, err, w.info != nil)
	}
}
