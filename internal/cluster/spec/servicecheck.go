package spec

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"github.com/docker/go-units"
	gogotypes "github.com/gogo/protobuf/types"
	swarmapi "github.com/moby/swarmkit/v2/api"
	"github.com/moby/swarmkit/v2/manager/constraint"
	"github.com/moby/swarmkit/v2/template"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// Limits of a service. Nodes would refuse each task of a service that exceeds them.
const (
	// maxServicePorts and maxAliases limit a task's record in discovery, maxName the
	// length of a name in it, in bytes.
	maxServicePorts = directory.MaxPorts
	maxAliases      = 128
	maxName         = 255
	maxHostname     = 64 // __NEW_UTS_LEN in the kernel

	// dockerOptions is the prefix of the option names that Docker's drivers know.
	dockerOptions = "com.docker.network."

	// commandImage is the image that runs its arguments as a command.
	commandImage = "host"
)

// checkServiceSpec refuses values that no node could accept. The error lists all
// problems.
func checkServiceSpec(s *swarmapi.ServiceSpec) error {
	var p problems
	p.add(checkEndpointSpec(s.Endpoint))
	if s.Task.Placement != nil {
		for _, c := range s.Task.Placement.Constraints {
			p.add(checkConstraint(c))
		}
	}
	for _, na := range s.Task.Networks {
		for option := range na.DriverAttachmentOpts {
			if strings.HasPrefix(option, dockerOptions) { // in Docker the driver ignores other options, too
				p.addf("--network driver-opt=%s is not supported: leave it out", option)
			}
		}
		if len(na.Aliases) > maxAliases {
			p.addf("--network: %d aliases: a service has %d at most on a network", len(na.Aliases), maxAliases)
		}
		for _, alias := range na.Aliases {
			p.add(checkName("--network alias", alias, maxName))
		}
	}
	if c := s.Task.GetContainer(); c != nil {
		if d, err := gogotypes.DurationFromProto(c.StopGracePeriod); err == nil && d < 0 {
			p.addf("--stop-grace-period %v: it must not be negative", d)
		}
		p.add(checkCommand(c))
		p.add(checkTemplates(s, c))
		p.add(checkHosts(c.Hosts))
		for _, u := range c.Ulimits {
			p.add(checkUlimit(u))
		}
	}
	return p.err()
}

// constraintKeys are the keys of constraints that SwarmKit knows.
var constraintKeys = []string{"node.id", "node.hostname", "node.ip", "node.role", "node.platform.os", "node.platform.arch"}

// labelKeys begin the keys of constraints that end with the name of a label.
var labelKeys = []string{constraint.NodeLabelPrefix, constraint.EngineLabelPrefix}

// checkConstraint refuses a constraint that SwarmKit cannot read, or that no node meets.
func checkConstraint(c string) error {
	key, value, found := strings.Cut(strings.Replace(c, "!=", "==", 1), "==")
	if !found {
		return fmt.Errorf("--constraint %s: want KEY==VALUE or KEY!=VALUE", c)
	}
	if _, err := constraint.Parse([]string{c}); err != nil {
		return fmt.Errorf("--constraint %s: %w", c, err)
	}
	key, value = strings.TrimSpace(key), strings.TrimSpace(value)
	if slices.ContainsFunc(labelKeys, func(k string) bool { return len(key) > len(k) && strings.EqualFold(key[:len(k)], k) }) {
		return nil
	}
	if !slices.ContainsFunc(constraintKeys, func(k string) bool { return strings.EqualFold(key, k) }) {
		return fmt.Errorf("--constraint %s: no node has the key %s: use %s, %sNAME or %sNAME", c, key, strings.Join(constraintKeys, ", "), labelKeys[0], labelKeys[1])
	}
	switch strings.ToLower(key) {
	case "node.role":
		if !strings.EqualFold(value, "manager") && !strings.EqualFold(value, "worker") {
			return fmt.Errorf("--constraint %s: a node's role is manager or worker", c)
		}
	case "node.ip":
		_, err := netip.ParseAddr(value)
		if _, wrong := netip.ParsePrefix(value); err != nil && wrong != nil {
			return fmt.Errorf("--constraint %s: want an IP address, or a range such as 192.0.2.0/24", c)
		}
	}
	return nil
}

// checkEndpointSpec refuses ports that a node could not publish but SwarmKit accepts.
func checkEndpointSpec(e *swarmapi.EndpointSpec) error {
	if e == nil {
		return nil
	}
	var p problems
	ingress := 0
	for _, port := range e.Ports {
		switch {
		case port.TargetPort == 0 || port.TargetPort > math.MaxUint16:
			p.addf("invalid port: target %d of -p is not in the range 1-65535", port.TargetPort)
		case port.PublishedPort > math.MaxUint16:
			p.addf("invalid port: published %d of -p is not in the range 0-65535", port.PublishedPort)
		case port.Protocol == swarmapi.ProtocolSCTP:
			p.addf("-p %d:%d/sctp is not supported: ovnd publishes tcp and udp; SCTP works only between tasks", port.PublishedPort, port.TargetPort)
		}
		if port.PublishMode == swarmapi.PublishModeIngress {
			ingress++
		}
		p.add(checkName("-p name", port.Name, maxName))
	}
	if ingress > maxServicePorts {
		p.addf("-p names %d ports: a service publishes %d at most in ingress mode: publish fewer, or publish the rest with -p mode=host,published=FIRST-LAST,target=FIRST-LAST or in a second service", ingress, maxServicePorts)
	}
	return p.err()
}

// checkName refuses a name that other nodes would not accept.
func checkName(flag, name string, most int) error {
	switch {
	case len(name) > most:
		return fmt.Errorf("%s %s: it has %d bytes, and the limit is %d: choose a shorter one", flag, name, len(name), most)
	case strings.ContainsFunc(name, func(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }):
		return fmt.Errorf("%s %q: a name must not have spaces or control characters", flag, name)
	}
	return nil
}

// checkCommand refuses a command that cannot be executed on any node.
func checkCommand(c *swarmapi.ContainerSpec) error {
	if _, image := imageNames(c.Image); image == commandImage && !isPinned(c.Image) && len(c.Command)+len(c.Args) == 0 {
		return fmt.Errorf("image %s needs a command: service create … %s COMMAND", commandImage, commandImage)
	}
	for _, s := range slices.Concat(c.Command, c.Args, c.Env, []string{c.Dir}) {
		if strings.Contains(s, "\x00") {
			return fmt.Errorf("%q has a zero byte, which arguments, variables and paths must not have", s)
		}
	}
	return nil
}

// checkTemplates refuses templates that fail, and host names that are too long or
// malformed after expansion. It expands them for a task with short names: a result that
// is too long for that task is too long for every task.
func checkTemplates(s *swarmapi.ServiceSpec, c *swarmapi.ContainerSpec) error {
	id := strings.Repeat("x", 25) // the length of SwarmKit's IDs
	node := &swarmapi.NodeDescription{Hostname: "n", Platform: &swarmapi.Platform{Architecture: "x86_64", OS: "linux"}}
	ctx := template.NewContext(node, &swarmapi.Task{
		ID: id, ServiceID: id, NodeID: id, Slot: 1, Spec: s.Task, ServiceAnnotations: s.Annotations,
	})
	var p problems
	expand := func(what, value string) string {
		out, err := ctx.Expand(value)
		if err != nil {
			p.addf(`%s%s: double braces begin a template, and this template is invalid. For literal braces, write %s%s (%w)`,
				what, value, what, escapeBraces(value), err)
			return ""
		}
		return out
	}
	for _, kv := range c.Env {
		name, value, _ := strings.Cut(kv, "=")
		expand("--env "+name+"=", value)
	}
	for _, m := range c.Mounts {
		expand("--mount source=", m.Source)
		expand("--mount target=", m.Target)
		if o := m.VolumeOptions; o != nil {
			for name, value := range o.Labels {
				expand("--mount volume-label="+name+"=", value)
			}
			if d := o.DriverConfig; d != nil {
				for name, value := range d.Options {
					expand("--mount volume-opt="+name+"=", value)
				}
			}
		}
	}
	p.add(checkName("--hostname", expand("--hostname ", c.Hostname), maxHostname))
	return p.err()
}

// escapeBraces returns a template that expands to value.
func escapeBraces(value string) string { return strings.ReplaceAll(value, "{{", `{{"{{"}}`) }

// checkHosts checks lines of /etc/hosts: an address or HostGateway, then names.
func checkHosts(lines []string) error {
	var p problems
	for _, line := range lines {
		fields := strings.Fields(line)
		if len(fields) < 2 {
			p.addf("--host %q: want an address and a name", line)
			continue
		}
		if _, err := netip.ParseAddr(fields[0]); err != nil && fields[0] != model.HostGateway {
			p.addf("--host %s:%s: want an IP address or %s after the name", fields[1], fields[0], model.HostGateway)
		}
		for _, name := range fields[1:] {
			p.add(checkName("--host", name, maxName))
		}
	}
	return p.err()
}

// checkUlimit refuses limits that setrlimit(2) never accepts.
func checkUlimit(u *swarmapi.ContainerSpec_Ulimit) error {
	r, err := (&units.Ulimit{Name: u.Name, Soft: u.Soft, Hard: u.Hard}).GetRlimit()
	switch {
	case err != nil:
		return fmt.Errorf("--ulimit %s: %w", u.Name, err)
	case r.Soft > r.Hard:
		return fmt.Errorf("--ulimit %s=%d:%d: the soft limit is above the hard limit", u.Name, u.Soft, u.Hard)
	}
	return nil
}
