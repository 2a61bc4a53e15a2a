//go:build unix

package connect

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

func TestHarmlessEnv(t *testing.T) {
	risky := strings.Fields(`BASH_ENV ENV BASH_FUNC_ls%% SHELLOPTS PS4 PROMPT_COMMAND ZDOTDIR PATH Path HOME LD_PRELOAD DYLD_INSERT_LIBRARIES GCONV_PATH
		NODE_OPTIONS NODE_PATH npm_config_script_shell YARN_YARN_PATH PYTHONPATH PYTHONSTARTUP PYTHONWARNINGS BROWSER PIP_INDEX_URL PERL5OPT RUBYOPT BUNDLE_GEMFILE
		JAVA_TOOL_OPTIONS _JAVA_OPTIONS CLASSPATH CATALINA_OPTS DOTNET_STARTUP_HOOKS CORECLR_PROFILER_PATH GOFLAGS GOTOOLCHAIN GOCACHEPROG CC RUSTC_WRAPPER MAKEFILES
		GIT_SSH_COMMAND GIT_CONFIG_COUNT SSH_ASKPASS XDG_CONFIG_HOME PHP_INI_SCAN_DIR OPENSSL_CONF ComSpec PSModulePath https_proxy SSL_CERT_FILE DOCKER_HOST OVND_STATE_DIR`)
	harmless := strings.Fields(`PORT NODE_ENV NODE_ID DATABASE_URL PYTHONUNBUFFERED RAILS_ENV BASE_PATH FEATURE_FLAGS GIT_COMMIT GOOGLE_CLIENT_ID GOMAXPROCS
		TRUST_PROXY DOTNET_ENVIRONMENT ASPNETCORE_URLS ConnectionStrings__Default spring.profiles.active RUST_LOG REDIS_HOST LDAP_URL TZ LANG`)
	var env []string
	for _, name := range slices.Concat(harmless, risky) {
		env = append(env, name+"=x")
	}
	kept, left := harmlessEnv(append(env, "ls=() { touch x; }", "UNSET"))
	if !slices.Equal(kept, env[:len(harmless)]) || !slices.Equal(left, append(risky, "ls")) {
		t.Errorf("kept %q\nleft %q", kept, left)
	}
}

func TestParseReplace(t *testing.T) {
	if got, err := parseReplace("web:80,53/udp"); err != nil || got.Service != "web" || got.Ports != "80/tcp,53/udp" {
		t.Errorf("%+v, %v", got, err)
	}
	for _, bad := range []string{"web:", "web:0", "web:80/sctp", "web:80,"} {
		if _, err := parseReplace(bad); err == nil {
			t.Errorf("%s is accepted", bad)
		}
	}
}

func TestParseExposeWithSeveralPorts(t *testing.T) {
	var req types.ExposeRequest
	ports, err := parseExpose(&req, strings.Fields("web:80 3000 web:53/udp LocalHost:5353 web:81 127.0.0.1:81"))
	if got := fmt.Sprint(ports, err); got != "[{80  127.0.0.1:3000 true} {53 udp 127.0.0.1:5353 true} {81  127.0.0.1:81 false}] <nil>" || len(req.More) != 2 || !req.Localhost {
		t.Errorf("%s in %+v", got, req)
	}
	if _, err := parseExpose(&req, strings.Fields("web:80 3000 api:81 3001")); err == nil {
		t.Error("two names are accepted")
	}
}

// The pipe ends when the last process of the tree has.
func TestTerminationEndsTheProcessTree(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cmd := exec.Command("sh", "-c", `sh -c 'sleep 60 & echo started; wait'; true`)
	cmd.Stdout = w
	code := make(chan int)
	go func() {
		n, _ := RunProcess(cmd, false)
		w.Close()
		code <- n
	}()
	out := bufio.NewReader(r)
	if _, err := out.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	syscall.Kill(os.Getpid(), syscall.SIGTERM)
	if got := <-code; got != 128+int(syscall.SIGTERM) {
		t.Errorf("exit code %d", got)
	}
	r.SetReadDeadline(time.Now().Add(20 * time.Second))
	if _, err := io.ReadAll(out); err != nil {
		t.Errorf("a descendant still runs: %v", err)
	}
}

func TestNoProxyIsKept(t *testing.T) {
	t.Setenv("no_proxy", ".corp.test, localhost,*")
	t.Setenv("NO_PROXY", ".corp.test,10.0.0.1,it's")
	want := []string{"HTTP_PROXY=x", "no_proxy=localhost,.corp.test,10.0.0.1"}
	if got := WithCallersNoProxy([]string{"HTTP_PROXY=x", "no_proxy=localhost"}); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
