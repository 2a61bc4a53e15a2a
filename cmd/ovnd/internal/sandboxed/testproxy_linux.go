package sandboxed

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/connect"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/policy"
	"github.com/ovnd/ovnd/internal/sandbox"
)

// defaultProxyPorts are those of a proxy's URL without one, by its scheme. That of all others is socksPort.
var defaultProxyPorts = map[string]uint16{"http": 80, "https": 443}

const socksPort = 1080

// machineProxies returns the caller's proxy variables for the command of `ovnd test`, whose sandbox leaves them
// out. names and the sandbox's subnets go into NO_PROXY. It warns of each proxy that the command cannot reach, and
// leaves that out.
func machineProxies(warnings io.Writer, spec *sandbox.Spec, egress policy.Egress, names []string) (env []string) {
	if connect.ProxyVariable("NO_PROXY") == "*" {
		return nil
	}
	for _, variable := range os.Environ() {
		name, value, _ := strings.Cut(variable, "=")
		kind, isProxy := strings.CutSuffix(strings.ToLower(name), "_proxy")
		if !isProxy || value == "" || !slices.Contains([]string{"all", "ftp", "http", "https", "rsync", "socks"}, kind) {
			continue
		}
		if reason := whyUnreachable(value, egress); reason != "" {
			fmt.Fprintf(warnings, "WARNING: the command runs without %s, because %s\n", name, reason)
		} else {
			env = append(env, variable)
		}
	}
	if len(env) == 0 {
		return nil
	}
	direct := slices.Concat([]string{"localhost", "127.0.0.1", "::1", model.TestCommand}, names)
	for _, in := range spec.Interfaces {
		for _, addr := range in.Addrs {
			direct = append(direct, addr.Masked().String())
		}
	}
	list := strings.Join(direct, ",")
	return connect.WithCallersNoProxy(append(env, "NO_PROXY="+list, "no_proxy="+list))
}

// whyUnreachable returns why a sandbox cannot connect to the proxy of a variable, with the remedy, or "".
func whyUnreachable(value string, egress policy.Egress) string {
	if !strings.Contains(value, "://") {
		value = "http://" + value
	}
	u, err := url.Parse(value)
	if err != nil {
		return "" // the command's programs say what is wrong with it
	}
	need := policy.Need{Host: strings.ToLower(u.Hostname()), Protocol: encap.ProtocolTCP, Port: cmp.Or(defaultProxyPorts[u.Scheme], socksPort)}
	if port, err := strconv.ParseUint(u.Port(), 10, 16); err == nil {
		need.Port = uint16(port)
	}
	addr, _ := netip.ParseAddr(need.Host) // else it is a name
	switch {
	case addr.IsLoopback(), addr.IsUnspecified(), need.Host == "localhost":
		return "the command's localhost is not the machine's: give the proxy another address of the machine"
	case egress.Enforced() && !egress.Parsed().Allows(need):
		return "--egress does not list " + net.JoinHostPort(need.Host, strconv.Itoa(int(need.Port))) + ": add it if the command needs the proxy. The command can then reach every host via the proxy"
	}
	return ""
}
