package model

import (
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/api/types/swarm"
)

// A StackCheck describes the deployment of a stack, so that a manager can refuse it before its first change.
type StackCheck struct {
	// Networks are to be created.
	Networks []network.CreateRequest
	// Services are to be created or updated. Their secrets and configs need not exist.
	Services []StackService
	// Removed has the names of the services that are to be removed first.
	Removed []string
}

// A StackService is a service of a [StackCheck].
type StackService struct {
	Spec swarm.ServiceSpec
	// EncodedRegistryAuth is as in Docker's API.
	EncodedRegistryAuth string `json:",omitempty"`
}
