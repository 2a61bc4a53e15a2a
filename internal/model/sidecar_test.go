package model

import (
	"fmt"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/model/directory"
)

func TestSidecarPorts(t *testing.T) {
	published := []directory.Port{{Protocol: directory.TCP, Target: 443, Published: 8443}}
	for env, want := range map[string]string{
		"":                                    "443/tcp",
		"PORTS=9090, 8125/UDP 80/tcp;PORT=80": "80/tcp 443/tcp 9090/tcp 8125/udp",
		"PORTS=":                              "443/tcp",
		"PORTS=9090,70000":                    `443/tcp 9090/tcp --env PORTS: "70000"`,
		"PORT=0":                              `443/tcp --env PORT: "0"`,
		"PORTS=53/sctp":                       `443/tcp --env PORTS: "53/sctp"`,
	} {
		ports, err := SidecarPorts(strings.Split(env, ";"), published)
		var got []string
		for _, p := range ports {
			got = append(got, fmt.Sprintf("%d/%s", p.Target, p.Protocol))
		}
		if err != nil {
			cause, _, _ := strings.Cut(err.Error(), " is not")
			got = append(got, cause)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q gives %q, want %s", env, got, want)
		}
	}
}
