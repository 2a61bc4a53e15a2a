package e2e

import (
	"runtime"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const gatewayFile = `services:
  hook:
    image: host
    command: [sleep, "600"]
    extra_hosts: ["host.docker.internal:host-gateway"]
    deploy: {placement: {constraints: [node.hostname==node2]}}
`

// gatewayScript runs a server, whose program and arguments it gets. A task on the worker and a container on the
// default bridge connect to it.
const gatewayScript = `"$@" serve >/dev/null &
until (</dev/tcp/localhost/7000) 2>/dev/null; do sleep 0.05; done
ovnd exec hook.1 bash -c '</dev/tcp/host.docker.internal/7000' && echo service: reached
ovnd container run -d --name box --add-host host.docker.internal:host-gateway --entrypoint sleep team/app:1 600 >/dev/null
ovnd check box host.docker.internal:7000 >&2 && echo container: reached
echo "proxy: $HTTPS_PROXY $NO_PROXY"`

// The command of the tests takes the machine's place: host-gateway leads to it, and it has the machine's proxy.
func TestTestCommandIsTheHost(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t)
	n.env = append(n.env, "HTTPS_PROXY=http://192.0.2.9:3128", "NO_PROXY=", "no_proxy=")
	r := n.runWith(strings.NewReader(gatewayFile), "test", "-c", "-", "--nodes", "2", "--load", saveImage(t, "team/app:1", runtime.GOARCH),
		"--", lab.Program(t, "bash"), "-c", gatewayScript, "bash", "env", agentEnv+"=1", testProgram(t))
	n.wantTest(r, 0, "^service: reached", "^container: reached", `^proxy: http://192.0.2.9:3128 localhost,.*,hook,`)
}
