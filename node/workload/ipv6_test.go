package workload

import "testing"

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
