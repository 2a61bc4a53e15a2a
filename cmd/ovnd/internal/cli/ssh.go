package cli

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/docker/cli/cli/connhelper/commandconn"
	"github.com/docker/cli/cli/connhelper/ssh"

	ovnd "github.com/ovnd/ovnd/api/client"
)

// remoteProgram runs ovnd on the other machine. An SSH command reads no profile, so its PATH lacks
// the directories in which users without root install programs.
var remoteProgram = []string{"sh", "-c", `PATH="$PATH:$HOME/.local/bin:$HOME/bin:$HOME/go/bin" exec ovnd "$@"`, "ovnd"}

// IsSSH reports whether an API address leads to another machine by SSH.
func IsSSH(host string) bool { return strings.HasPrefix(host, "ssh://") }

// Remote reports whether the command goes to another machine.
func (c *CLI) Remote() bool { return IsSSH(cmp.Or(c.Host, os.Getenv("OVND_HOST"))) }

// NeedLocal returns an error if a command that works with this machine's ports or processes goes to
// another machine.
func (c *CLI) NeedLocal(command string) error {
	if !c.Remote() {
		return nil
	}
	return fmt.Errorf(`"ovnd %s" works only on the machine of the node or guest: leave out --host and unset OVND_HOST, or log in there`, command)
}

// SSHDialer returns a dialer for ssh://[USER@]HOST[:PORT][/SOCKET]. As in Docker's CLI, each
// connection is an ssh process that runs `system dial-stdio` there.
func SSHDialer(host string) (ovnd.Dialer, error) {
	spec, err := ssh.ParseURL(host)
	if err != nil {
		return nil, fmt.Errorf("--host: %w", err)
	}
	var command []string
	if strings.Trim(spec.Path, "/") != "" {
		command = append(command, "--host=unix://"+spec.Path)
	}
	args, err := SSHArgs(spec, append(command, "system", "dial-stdio")...)
	if err != nil {
		return nil, fmt.Errorf("--host: %w", err)
	}
	return func(ctx context.Context) (net.Conn, error) { return commandconn.New(ctx, "ssh", args...) }, nil
}

// SSHArgs returns the arguments with which ssh runs ovnd on another machine.
func SSHArgs(to *ssh.Spec, args ...string) ([]string, error) {
	return to.Command([]string{"-o", "ConnectTimeout=30", "-T"}, slices.Concat(remoteProgram, args)...)
}

// sshFailed matches commandconn's error for an ssh that has ended: its exit status and its messages.
var sshFailed = regexp.MustCompile(`(?s)command \[ssh .*\] has exited with exit status (\d+), make sure .*?: stderr=(.*)`)

// explainSSH rewords an error of ssh or of the remote command. ok is false for other errors.
func (c *CLI) explainSSH(message string) (text string, ok bool) {
	found := sshFailed.FindStringSubmatch(message)
	if found == nil {
		return "", false
	}
	text = fmt.Sprintf("%s: %s", cmp.Or(c.Host, os.Getenv("OVND_HOST")), strings.TrimSpace(found[2]))
	switch found[1] {
	case "127":
		text += "\nInstall ovnd there: in a directory of PATH, ~/.local/bin, ~/bin or ~/go/bin."
	case "255":
		text += "\nssh has to log in there without a prompt: it needs a known host key, and a private key or an agent."
	}
	return text, true
}
