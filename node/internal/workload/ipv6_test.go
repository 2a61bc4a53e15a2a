package workload

import (
	"log/slog"
	"testing"
)

// A worker that restarts without a manager has only the record.
func TestIPv6LabelIsRecorded(t *testing.T) {
	r := testRunner(t)
	r.noIPv6.Store(true) // the task has no devices to change
	task := addTask(r, serviceRecord())
	for _, c := range []struct {
		sent *bool
		off  bool
	}{{new(false), true}, {nil, true}, {new(true), false}} {
		task.applyIPv6Label(c.sent)
		restored := r.files.load(slog.Default())[0].task(r, nil)
		if restored.net.noIPv6 != c.off {
			t.Errorf("%+v: the restored task has noIPv6 = %t", c, restored.net.noIPv6)
		}
	}
}

func TestDisablesIPv6(t *testing.T) {
	for _, c := range []struct {
		device, value string
		want          bool
	}{
		{"all", "1", true},
		{"default", "1", true},
		{"eth2", " 1\n", true},
		{"all", "0", false},
		{"lo", "1", false},
		{"eth0", "1", false},
	} {
		sysctls := map[string]string{"net.ipv6.conf." + c.device + ".disable_ipv6": c.value}
		if got := disablesIPv6(sysctls, "eth2"); got != c.want {
			t.Errorf("%v: %t, want %t", sysctls, got, c.want)
		}
	}
}
