package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestStack deploys a compose file with the stock CLI, changes it, and removes it.
func TestStack(t *testing.T) {
	t.Parallel()
	lab.Program(t, "docker")
	m := singleNode(t)
	deploy := func(replicas int) {
		t.Helper()
		file := filepath.Join(t.TempDir(), "compose.yaml")
		if err := os.WriteFile(file, fmt.Appendf(nil, stackFile, replicas), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		args := []string{"stack", "deploy", "-c", file, "shop"}
		if strings.Contains(m.mustDocker("stack", "deploy", "--help"), "--detach") { // since version 26
			args = append(args, "--detach=false")
		}
		if r := dockerCLI(m, args...); r.code != 0 {
			t.Fatalf("stack deploy: %+v", r)
		}
	}
	deploy(2)
	if out := m.must("network", "inspect", "--format", "{{.Options.encrypted}}", "shop_back"); out != "true" {
		t.Errorf("the network's option encrypted is %q", out)
	}
	client := m.startAgent("--network", "shop_back")
	outside := startHostAgent(m)
	for _, url := range []string{"http://web/", "http://shop_web/"} {
		client.waitFetch(url, 2)
	}
	outside.waitFetch("http://"+m.addr+":8080/", 2)
	deploy(3)
	client.waitNames("tasks.web", 3)
	m.waitDocker("shop_web 3/3", "stack", "services", "--format", "{{.Name}} {{.Replicas}}", "shop")
	client.stdin.Close()
	eventually.NoError(m.t, "the stack is removed", func() error { return succeeded(dockerCLI(m, "stack", "rm", "shop")) })
	eventually.NoError(m.t, "nothing is left", func() error {
		if out := m.must("service", "ls", "-q") + m.must("network", "ls", "-q", "--filter", "label=com.docker.stack.namespace=shop"); out != "" {
			return fmt.Errorf("%q", out)
		}
		return nil
	})
}

const stackFile = `version: "3.8"
services:
  web:
    image: ovnd/whoami
    ports: ["8080:80"]
    networks: [back]
    deploy:
      replicas: %d
networks:
  back:
    driver: overlay
    attachable: true
    driver_opts:
      encrypted: "true"
`

// A file for Compose deploys again and again: changed configs and secrets roll out and back, unused versions
// go, and a port with an address opens there only, also after the node's restart.
func TestComposeFileAgain(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := singleNode(t)
	dir := filepath.Dir(m.stateDir)
	deploy := func(page, password string) {
		t.Helper()
		for name, text := range map[string]string{"compose.yaml": composeFile, "page.html": page, "password": password} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		m.must("stack", "deploy", "-c", "compose.yaml", "shop")
	}
	expect := func(want string) {
		t.Helper()
		got := m.must("service", "inspect", "--format", "{{with .Spec.TaskTemplate.ContainerSpec}}{{(index .Configs 0).ConfigName}} {{(index .Secrets 0).SecretName}}{{end}}", "shop_web")
		if got != want {
			t.Fatalf("the service has %q, want %q", got, want)
		}
	}
	onlyOnLoopback := func() {
		t.Helper()
		m.waitAnswer("http://127.0.0.1:9090/")
		if text, err := m.tryGet("http://" + m.addr + ":9090/"); err == nil {
			t.Errorf("the port for 127.0.0.1 is open at the node's address: %q", text)
		}
	}
	deploy("first", "one")
	onlyOnLoopback()
	m.kill()
	m.up()
	onlyOnLoopback()

	deploy("second", "one")
	expect("shop_page-v2 shop_password")
	m.must("service", "rollback", "--detach", "shop_web")
	expect("shop_page shop_password")
	deploy("second", "two")
	expect("shop_page-v2 shop_password-v2")
	eventually.NoError(m.t, "the earlier versions are gone", func() error {
		deploy("second", "two")
		if left := m.must("config", "ls", "--format", "{{.Name}}") + " " + m.must("secret", "ls", "--format", "{{.Name}}"); left != "shop_page-v2 shop_password-v2" {
			return fmt.Errorf("%q", left)
		}
		return nil
	})
	deploy("third", "two")
	expect("shop_page-v3 shop_password-v2")
}

const composeFile = `services:
  web:
    image: ovnd/whoami
    ports: ["127.0.0.1:9090:80"]
    configs: [{source: page, target: /page.html}]
    secrets: [password]
configs:
  page: {file: ./page.html}
secrets:
  password: {file: ./password}
`

// A stack that uses a secret and a config of another stack as external gets their current content with each deployment.
func TestRotationReachesOtherStack(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	m := singleNode(t)
	const services = "services: {main: {image: ovnd/whoami, deploy: {replicas: 0}, secrets: [s], configs: [c]}}\n"
	deploy := func(stack, files, content string) {
		t.Helper()
		for name, text := range map[string]string{"stack.yaml": services + files, "content": content} {
			if err := os.WriteFile(filepath.Join(filepath.Dir(m.stateDir), name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		m.must("stack", "deploy", "--detach", "-c", "stack.yaml", stack)
	}
	rotate := func(content string) {
		t.Helper()
		deploy("db", "secrets: {s: {file: content}}\nconfigs: {c: {file: content}}", content)
	}
	expect := func(stack, version string) {
		t.Helper()
		deploy(stack, "secrets: {s: {external: true, name: db_s}}\nconfigs: {c: {external: true, name: db_c}}", "")
		const format = "{{with .Spec.TaskTemplate.ContainerSpec}}{{(index .Secrets 0).SecretName}} {{(index .Configs 0).ConfigName}}{{end}}"
		if got, want := m.must("service", "inspect", "--format", format, stack+"_main"), "db_s"+version+" db_c"+version; got != want {
			t.Fatalf("stack %s has %q, want %q", stack, got, want)
		}
	}
	rotate("first")
	expect("web", "")
	rotate("second")
	expect("web", "-v2")
	rotate("first")
	expect("web", "")
	rotate("second")
	rotate("third")
	expect("web", "-v3")
	expect("web", "-v3") // now no rollback needs the first version
	rotate("third")
	if left := m.must("secret", "ls", "--format", "{{.Name}}"); left != "db_s-v3" {
		t.Fatalf("the secrets are %q, want only the last version", left)
	}
	expect("new", "-v3")
	m.run("stack", "rm", "db") // it cannot remove the versions that others use
	expect("web", "-v3")
}
