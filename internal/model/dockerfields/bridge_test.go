package dockerfields

import (
	"strings"
	"testing"
)

func TestCheckBridge(t *testing.T) {
	for option, want := range map[string]string{ // on an ordinary network, and on an internal one
		"bridge.name=br0":                   "ignored ignored",
		"bridge.host_binding_ipv4=::1":      "holds holds",
		"bridge.host_binding_ipv4=":         "refused refused",
		"bridge.enable_icc=1":               "holds holds",
		"bridge.enable_icc=false":           "refused refused",
		"bridge.enable_ip_masquerade=true":  "holds holds",
		"bridge.enable_ip_masquerade=false": "refused holds",
		"bridge.inhibit_ipv4=false":         "holds holds",
		"bridge.inhibit_ipv4=true":          "refused holds",
		"bridge.gateway_mode_ipv4=nat":      "holds holds",
		"bridge.gateway_mode_ipv4=isolated": "refused holds",
		"bridge.gateway_mode_ipv6=routed":   "refused holds",
		"host_ipv4=192.0.2.1":               "refused holds",
	} {
		name, value, _ := strings.Cut(dockerPrefix+option, "=")
		for i, verdict := range strings.Fields(want) {
			ignored, err := CheckBridge(map[string]string{name: value}, i == 1)
			if (err != nil) != (verdict == "refused") || (len(ignored) > 0) != (verdict == "ignored") {
				t.Errorf("%s, internal %t: %q, %v; want %s", option, i == 1, ignored, err, verdict)
			}
		}
	}
}
