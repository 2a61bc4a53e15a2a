package containers

import (
	"testing"

	"github.com/moby/moby/api/types/container"
)

func TestIneffectiveOptions(t *testing.T) {
	for _, tt := range []struct {
		options container.HostConfig
		want    int
	}{
		{container.HostConfig{CapAdd: []string{"SYS_PTRACE"}}, 0},
		{container.HostConfig{CapAdd: []string{"cap_net_admin"}, Devices: []container.DeviceMapping{{PathOnHost: "/dev/net/tun"}}}, 0},
		{container.HostConfig{CapAdd: []string{"cap_net_admin"}, NetworkMode: "host"}, 1},
		{container.HostConfig{Devices: []container.DeviceMapping{{PathOnHost: "/dev/fuse"}}}, 1},
	} {
		if got := ineffective(&tt.options); len(got) != tt.want {
			t.Errorf("%v: warnings %q, want %d", tt.options.CapAdd, got, tt.want)
		}
	}
}
