package main

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/spf13/cobra"
)

// sidecarImage is the image of services whose tasks are applications that already run.
// sidecarLabel, followed by the name of a service, is the engine label of their nodes.
const (
	sidecarImage = "ovnd/sidecar"
	sidecarLabel = "engine.labels.ovnd.service."
)

// serviceName matches the names that SwarmKit accepts.
var serviceName = regexp.MustCompile(`^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$`)

// parseSidecars reads NAME and NAME=PORT.
func parseSidecars(list []string) (map[string]uint16, error) {
	if len(list) == 0 {
		return nil, nil
	}
	services := make(map[string]uint16)
	for _, s := range list {
		name, portText, named := strings.Cut(s, "=")
		if !serviceName.MatchString(name) {
			return nil, fmt.Errorf("--service %q: %q is not the name of a service", s, name)
		}
		if _, twice := services[name]; twice {
			return nil, fmt.Errorf("--service %q: service %s is given twice, and a node can have one application of a service", s, name)
		}
		var port uint16
		if named {
			var err error
			if port, err = parsePort(portText); err != nil {
				return nil, fmt.Errorf("--service %q: %w", s, err)
			}
		}
		services[name] = port
	}
	return services, nil
}

// addSidecar adds --sidecar to `service create`, for applications that already run.
func addSidecar(create *cobra.Command) {
	sidecar := create.Flags().Bool("sidecar", false, "Use applications that already run as tasks: each node that was started with \"up --service NAME\" has one. Takes no IMAGE; the mode is global")
	args, run := create.Args, create.RunE
	create.Args = func(cmd *cobra.Command, given []string) error {
		if *sidecar && len(given) > 0 {
			return fmt.Errorf("--sidecar takes no image or command, because the applications already run: leave out %q", strings.Join(given, " "))
		}
		if *sidecar {
			return nil
		}
		return args(cmd, given)
	}
	create.RunE = func(cmd *cobra.Command, given []string) error {
		if *sidecar {
			if err := makeSidecar(cmd); err != nil {
				return err
			}
			given = []string{sidecarImage}
		}
		return run(cmd, given)
	}
}

// makeSidecar sets mode and placement constraint of a sidecar service.
func makeSidecar(cmd *cobra.Command) error {
	flags := cmd.Flags()
	name, err := flags.GetString("name")
	if err != nil {
		return err
	}
	if name == "" {
		return errors.New("--sidecar needs --name, the name that nodes give with \"up --service NAME\"")
	}
	if flags.Changed("mode") || flags.Changed("replicas") {
		return errors.New("--sidecar starts one task on each node that has the application: leave out --mode and --replicas")
	}
	if err := flags.Set("mode", "global"); err != nil {
		return err
	}
	return flags.Set("constraint", sidecarLabel+name+"==true")
}
