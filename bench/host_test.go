package bench

import (
	"errors"
	"testing"
	"time"
)

// Two CPUs are idle for 1.8 s within one second. The result does not depend on the work that the kernel's tick has met.
func TestBusyTimeIgnoresSampledTicks(t *testing.T) {
	const rest = " 0 0 0 0 0\ncpu0 0\ncpu1 0\nintr 0\n"
	for _, later := range []string{"cpu  100 0 100 1170 20", "cpu  150 0 150 1170 20"} {
		from, err1 := busyTime("cpu  100 0 100 1000 10"+rest, time.Second)
		to, err2 := busyTime(later+rest, 2*time.Second)
		if err := errors.Join(err1, err2); err != nil || to-from != 200*time.Millisecond {
			t.Errorf("%s: busy for %v, want 200ms; error %v", later, to-from, err)
		}
	}
}
