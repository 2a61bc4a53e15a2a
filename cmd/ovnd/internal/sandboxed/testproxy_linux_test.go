package sandboxed

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/sandbox"
)

func TestMachineProxies(t *testing.T) {
	const noProxy = "no_proxy=localhost,127.0.0.1,::1,test,db,10.0.1.0/24,.corp.test"
	spec := &sandbox.Spec{Interfaces: []sandbox.Interface{{Addrs: []netip.Prefix{netip.MustParsePrefix("10.0.1.5/24")}}}}
	for _, name := range []string{"all_proxy", "ftp_proxy", "http_proxy", "https_proxy", "no_proxy"} {
		t.Setenv(name, "")
		t.Setenv(strings.ToUpper(name), "")
	}
	t.Setenv("NO_PROXY", ".corp.test")
	for _, tc := range []struct {
		proxy   string
		egress  policy.Egress
		warning string
	}{
		{proxy: "http://user:secret@proxy.test:3128"},
		{proxy: "proxy.test:3128", egress: policy.Egress{Limited: true, Hosts: "proxy.test:3128"}},
		{proxy: "proxy.test:3128", egress: policy.Egress{Limited: true, Audited: true}},
		{proxy: "http://user:secret@proxy.test", egress: policy.Egress{Limited: true, Hosts: "proxy.test"}, warning: "does not list proxy.test:80"},
		{proxy: "socks5h://[::1]:1080", warning: "localhost is not the machine's"},
	} {
		t.Setenv("HTTPS_PROXY", tc.proxy)
		var warnings strings.Builder
		env := machineProxies(&warnings, spec, tc.egress, []string{"db"})
		kept := slices.Contains(env, "HTTPS_PROXY="+tc.proxy) && slices.Contains(env, noProxy)
		if got := warnings.String(); kept != (got == "") || kept != (tc.warning == "") || !strings.Contains(got, tc.warning) || strings.Contains(got, "secret") {
			t.Errorf("%+v: %q, with the warnings %q", tc, env, got)
		}
	}
}
