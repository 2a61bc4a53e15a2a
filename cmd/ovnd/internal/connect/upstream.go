package connect

import (
	"cmp"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/ovnd/ovnd/api/types"
)

// ProxyVariable returns a variable of the caller in either case. Lower case wins, as in curl.
func ProxyVariable(name string) string {
	return cmp.Or(os.Getenv(strings.ToLower(name)), os.Getenv(name))
}

// callersProxies returns the proxies by which the caller reaches the internet.
func callersProxies() *types.UpstreamProxy {
	all := ProxyVariable("ALL_PROXY")
	return &types.UpstreamProxy{
		HTTP: cmp.Or(ProxyVariable("HTTP_PROXY"), all), HTTPS: cmp.Or(ProxyVariable("HTTPS_PROXY"), all), NoProxy: ProxyVariable("NO_PROXY"),
	}
}

// WithCallersNoProxy adds the entries of the caller's NO_PROXY to those in a proxy's variables. It leaves
// out "*", with which programs would not reach the networks, and what a shell would not take literally.
func WithCallersNoProxy(env []string) []string {
	env = slices.Clone(env)
	own := strings.FieldsFunc(os.Getenv("no_proxy")+","+os.Getenv("NO_PROXY"), func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
	for i, kv := range env {
		name, value, _ := strings.Cut(kv, "=")
		if !strings.EqualFold(name, "NO_PROXY") {
			continue
		}
		entries := strings.Split(value, ",")
		for _, entry := range own {
			if entry != "*" && !strings.ContainsAny(entry, `'"\`) && !slices.Contains(entries, entry) {
				entries = append(entries, entry)
			}
		}
		env[i] = name + "=" + strings.Join(entries, ",")
	}
	return env
}
