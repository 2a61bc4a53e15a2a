//go:build linux

package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/swarm"
	"github.com/spf13/cobra"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

func TestDockerCommandsThatAreThere(t *testing.T) {
	root := newRootCommand(&cli.CLI{})
	for group, want := range map[string]string{
		"container": "attach commit cp create diff exec export inspect kill logs ls pause port prune rename restart rm run start stats stop top unpause update wait",
		"service":   "create inspect logs ls ps rm rollback scale update",
		"node":      "demote inspect ls promote ps rm update",
	} {
		var got []string
		for _, cmd := range cli.Find(root, group).Commands() {
			got = append(got, cmd.Name())
		}
		diff(t, group, strings.Join(got, " "), want)
	}
}

func TestNoCommandNamesDocker(t *testing.T) {
	t.Setenv("DOCKER_HIDE_LEGACY_COMMANDS", "1") // because it is about docker's commands
	cli.EachCommand(newRootCommand(&cli.CLI{}), func(cmd *cobra.Command) {
		if strings.HasPrefix(cmd.CommandPath(), "ovnd plugin") || cmd.Name() == "dial-stdio" {
			return // it mentions Docker; engines call a hidden command
		}
		hidden := []string{"demo-probe", "child", "alpha", "bridge", "publish"} // the last three are Compose's
		if cmd.Hidden && !slices.Contains(hidden, cmd.Name()) {
			t.Errorf("%s is hidden", cmd.CommandPath())
		}
		help := strings.ReplaceAll(cmd.UsageString(), "docs.docker.com", "")
		help = strings.ReplaceAll(help, "com.docker.network", "")
		help = strings.ReplaceAll(help, "docker-image://", "") // BuildKit's scheme
		help = strings.ReplaceAll(help, "type=docker", "")     // an output format
		help = strings.ReplaceAll(help, "docker, docker-compose", "")
		help = strings.ReplaceAll(help, `"docker run"`, "") // which "ovnd run" is not
		for line := range strings.Lines(help) {
			if strings.Contains(line, "docker") {
				t.Errorf("%s: %s", cmd.CommandPath(), line)
			}
		}
	})
}

func TestServiceMistakes(t *testing.T) {
	tests := []struct {
		args, err string
		code      int
	}{
		{"service create", "ovnd: 'ovnd service create' requires at least 1 argument\n\nUsage:  ovnd service create [OPTIONS] IMAGE [COMMAND] [ARG...]\n\nSee 'ovnd service create --help' for more information\n", 1},
		{"service ls x", "ovnd: 'ovnd service ls' accepts no arguments\n\nUsage:  ovnd service ls [OPTIONS]\n\nRun 'ovnd service ls --help' for more information\n", 1},
		{"service foo", "ovnd: unknown command: ovnd service foo\n\nUsage:  ovnd service\n\nRun 'ovnd service --help' for more information\n", 1},
		{"service create --foo x", "unknown flag: --foo\n\nUsage:  ovnd service create [OPTIONS] IMAGE [COMMAND] [ARG...]\n\nRun 'ovnd service create --help' for more information\n", 125},
		{"service create --mode global --replicas 2 x", "replicas can only be used with replicated or replicated-job mode\n", 1},
		{"service scale a", "invalid scale specifier 'a'.\nSee 'ovnd service scale --help'.\n\nUsage:  ovnd service scale SERVICE=REPLICAS [SERVICE=REPLICAS...]\n\nScale one or multiple replicated services\n", 1},
		{"exec a", "ovnd: 'ovnd exec' requires at least 2 arguments\n\nUsage:  ovnd exec [OPTIONS] CONTAINER COMMAND [ARG...]\n\nSee 'ovnd exec --help' for more information\n", 1},
		{"container build x", "ovnd: unknown command: ovnd container build\n\nUsage:  ovnd container\n\nRun 'ovnd container --help' for more information\n", 1},
		{"inspect --type volume x", "unknown type: \"volume\": must be one of \"container\", \"network\", \"service\", \"task\", \"node\"\n", 1},
		{"--host tcp: service ls", "--host: unable to parse docker host `tcp:`\n", 1},
	}
	for _, tt := range tests {
		t.Run(tt.args, func(t *testing.T) {
			ovndCommand(t, strings.Fields(tt.args)...).want(t, "", tt.err, tt.code)
		})
	}
}

func TestServiceWithoutNode(t *testing.T) {
	const host = "unix:///nonexistent/ovnd.sock"
	const text = `Cannot connect to the ovnd node at unix:///nonexistent/ovnd.sock. Is it running? Start one with "ovnd up".` + "\n"
	for _, args := range []string{
		"service ls", "service create x", "service rm x", "service ps x", "service scale x=1", "service logs x", "service update x", "service rollback x",
		"ps", "exec x true", "logs x", "stop x", "kill x", "wait x", "top x", "port x", "container ls", "node ps", "inspect x",
	} {
		t.Run(args, func(t *testing.T) {
			got := ovndCommand(t, append([]string{"-H", host}, strings.Fields(args)...)...)
			out := ""
			if args == "inspect x" {
				out = "[]\n"
			}
			got.want(t, out, text, 1)
		})
	}
}

// Docker's own settings must not change ovnd's output or the node that it talks to.
func TestDockersConfigurationIsNotRead(t *testing.T) {
	dir := t.TempDir()
	config := `{"psFormat":"{{.ID}}!","servicesFormat":"{{.ID}}!","currentContext":"elsewhere","credsStore":"nonexistent","detachKeys":"??"}`
	if err := os.WriteFile(filepath.Join(dir, "config.json"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("DOCKER_CONFIG", dir)
	t.Setenv("DOCKER_CONTEXT", "elsewhere")
	t.Setenv("DOCKER_HOST", "unix:///nonexistent/docker.sock")
	n := newFakeNode(t)
	n.on("GET /services", 0, "[]")
	n.on("GET /containers/json", 0, "[]")
	n.run(t, "service", "ls").want(t, "ID        NAME      MODE      REPLICAS   IMAGE     PORTS\n", "", 0)
	n.run(t, "ps").want(t, "CONTAINER ID   IMAGE     COMMAND   CREATED   STATUS    PORTS     NAMES\n", "", 0)
}

const serviceID = "ivcb6veswzb8lbiguopvgmfyr"

func serviceNode(t *testing.T) *fakeNode {
	n := newFakeNode(t)
	n.on("POST /services/create", 201, `{"ID":"`+serviceID+`"}`)
	return n
}

func TestServiceCreateImage(t *testing.T) {
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	tests := []struct {
		args, image   string
		command, argv []string
	}{
		{"nginx", "nginx:latest", nil, nil},
		{"ovnd/whoami -v", "ovnd/whoami:latest", nil, []string{"-v"}},
		{"nginx:1.27 -g x", "nginx:1.27", nil, []string{"-g", "x"}},
		{"/usr/bin/python3 -m http.server", "host:latest", nil, []string{"/usr/bin/python3", "-m", "http.server"}},
		{"./server", "host:latest", nil, []string{here + "/server"}},
		{"MyServer --port 80", "host:latest", nil, []string{"MyServer", "--port", "80"}},
		{"--entrypoint /bin/sh /srv/web -c date", "host:latest", []string{"/bin/sh"}, []string{"-c", "date"}},
	}
	for _, tt := range tests {
		t.Run(tt.args, func(t *testing.T) {
			n := serviceNode(t)
			n.run(t, append([]string{"service", "create", "-d", "--host", "db:10.0.0.9"}, strings.Fields(tt.args)...)...).want(t, serviceID+"\n", "", 0)
			var spec swarm.ServiceSpec
			if err := json.Unmarshal([]byte(n.last(t, "POST /services/create").body), &spec); err != nil {
				t.Fatal(err)
			}
			got := spec.TaskTemplate.ContainerSpec
			if got.Image != tt.image || !slices.Equal(got.Command, tt.command) || !slices.Equal(got.Args, tt.argv) {
				t.Errorf("image %q command %q args %q, want %q %q %q", got.Image, got.Command, got.Args, tt.image, tt.command, tt.argv)
			}
			if want := []string{"10.0.0.9 db"}; !slices.Equal(got.Hosts, want) {
				t.Errorf("hosts %q, want %q", got.Hosts, want)
			}
		})
	}
}

// A service has the platforms of its image, and the node pins the image.
func TestServicePlatforms(t *testing.T) {
	n := serviceNode(t)
	n.on("GET /distribution/team/app:1/json", 0, `{"Descriptor":{"digest":"sha256:`+strings.Repeat("a", 64)+`"},"Platforms":[
		{"os":"linux","architecture":"s390x"},{"os":"linux","architecture":"arm","variant":"v6"},{"os":"linux","architecture":"arm","variant":"v7"}]}`)
	n.run(t, "service", "create", "-d", "team/app:1").want(t, serviceID+"\n", "", 0)
	body := n.last(t, "POST /services/create").body
	for _, want := range []string{`"Image":"team/app:1"`, `"Platforms":[{"Architecture":"s390x","OS":"linux"},{"OS":"linux"}]`} {
		if !strings.Contains(body, want) {
			t.Errorf("the request lacks %s: %s", want, body)
		}
	}
}

func TestLogOptionsWithoutDriver(t *testing.T) {
	n := serviceNode(t)
	n.run(t, "service", "create", "-d", "--log-opt", "max-size=1m", "nginx").want(t, serviceID+"\n", "", 0)
	if body := n.last(t, "POST /services/create").body; !strings.Contains(body, `"LogDriver":{"Name":"json-file","Options":{"max-size":"1m"}}`) {
		t.Errorf("the node got no options: %s", body)
	}
}

func TestAddressOfServiceTasks(t *testing.T) {
	n := serviceNode(t)
	n.on("GET /networks/my_net", 0, `{"Id":"n1","Name":"my_net"}`)
	create := []string{"service", "create", "-d", "--network", "name=my_net,ip=10.0.1.9", "nginx"}
	const manager = `[{"Spec":{"Role":"manager"},"Description":{"Hostname":"m1","Engine":{"Labels":{%s}}}}]`
	for labels, warning := range map[string]string{
		`"ovnd.fixed-addresses":"true"`: "",
		"":                              "WARNING: --network my_net: the address has no effect: manager m1 cannot allocate fixed addresses: upgrade or demote it\n",
	} {
		n.on("GET /nodes", 0, strings.Replace(manager, "%s", labels, 1))
		n.run(t, create...).want(t, serviceID+"\n", warning, 0)
		if body := n.last(t, "POST /services/create").body; strings.Contains(body, `"ovnd.ip":"10.0.1.9"`) != (warning == "") {
			t.Errorf("with the labels {%s} the node got %s", labels, body)
		}
	}
}

// The exit code and both outputs are those of the command, unchanged.
func TestExec(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /networks", 0, `[{"Name":"my_net"}]`)
	const errors = "network my_ent not found: see \"docker network ls\"\n"
	n.on("GET /containers/web.1.abc/json", 0, `{"Id":"abc"}`)
	n.on("POST /containers/web.1.abc/exec", 201, `{"Id":"e1"}`)
	frame := func(stream byte, text string) string {
		return string([]byte{stream, 0, 0, 0, 0, 0, 0, byte(len(text))}) + text
	}
	n.on("POST /exec/e1/start", 0, hijacked(frame(1, "out\n")+frame(2, errors)))
	n.on("GET /exec/e1/json", 0, `{"ID":"e1","ExitCode":42}`)
	n.run(t, "exec", "-e", "A=b", "-w", "/srv", "web.1.abc", "sh", "-c", "exit 42").want(t, "out\n", errors, 42)
	n.last(t, "POST /containers/web.1.abc/exec").wantBody(t, `{"User":"","Privileged":false,"Tty":false,"AttachStdin":false,"AttachStderr":true,"AttachStdout":true,"DetachKeys":"","Env":["A=b"],"WorkingDir":"/srv","Cmd":["sh","-c","exit 42"]}`)
	n.run(t, "exec", "-it", "web.1.abc", "sh").want(t, "", "cannot attach stdin to a TTY-enabled container because stdin is not a terminal\n", 1)
	n.run(t, "exec", "nosuch", "sh").want(t, "", "Error response from daemon: no answer for GET /containers/nosuch/json\n", 1)
}

func TestInspectAny(t *testing.T) {
	n := newFakeNode(t)
	n.on("GET /containers/web.1.abc/json", 0, `{"Id":"abc","Name":"/web.1.abc"}`)
	n.on("GET /services/web", 0, `{"ID":"s1","Spec":{"Name":"web"}}`)
	n.on("GET /tasks/t1", 0, `{"ID":"t1","Status":{"State":"running"}}`)
	n.on("GET /info", 0, managerInfo)
	n.run(t, "inspect", "--format", "{{.ID}}", "web.1.abc", "web", "t1").want(t, "abc\ns1\nt1\n", "", 0)
	n.run(t, "inspect", "--type", "task", "--format", "{{.Status.State}}", "t1").want(t, "running\n", "", 0)
	n.run(t, "inspect", "nosuch").want(t, "[]\n", "error: no such object: nosuch\n", 1)
	// A worker knows only its own containers and networks.
	n.on("GET /info", 0, `{"Swarm":{"NodeID":"w","LocalNodeState":"active"}}`)
	for _, path := range []string{"services", "tasks", "nodes"} {
		n.on("GET /"+path+"/nosuch", 503, message("This node is not a swarm manager."))
	}
	n.run(t, "inspect", "nosuch").want(t, "[]\n", "error: no such object: nosuch\n", 1)
	n.run(t, "inspect", "--type", "service", "nosuch").want(t, "[]\n", "Error response from daemon: This node is not a swarm manager.\n", 1)
}

// Waiting for tasks that can never run ends with an error that says why.
func TestServiceCreateWherePortCannotBePublished(t *testing.T) {
	n := serviceNode(t)
	n.on("GET /services", 0, `[{"ID":"`+serviceID+`","Spec":{"Name":"web","Mode":{"Replicated":{"Replicas":1}}}}]`)
	n.on("GET /nodes", 0, `[{"ID":"n1","Status":{"State":"ready"}}]`)
	const why = "node n1 cannot publish port 80/tcp: permission denied: choose a port of 1024 or more\n"
	n.on("GET /tasks", 0, `[{"ID":"t1","ServiceID":"`+serviceID+`","NodeID":"n1","Slot":1,"DesiredState":"shutdown",`+
		`"Status":{"State":"rejected","Err":"`+strings.TrimSpace(why)+`"}}]`)
	n.run(t, "service", "create", "-q", "--name", "web", "-p", "80:80", "nginx").want(t, serviceID+"\n", "failed: task 1: "+why+"service web failed: "+why, 1)
}
