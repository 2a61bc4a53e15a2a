package types

import "github.com/ovnd/ovnd/internal/model"

// A StackCheck is the body of POST /ovnd/stack/check, which changes nothing. A manager answers 204 if it would
// create the Networks and create or update the Services, after the services in Removed are gone. Otherwise it answers
// 400, with all reasons.
type StackCheck = model.StackCheck

// A StackService is the Spec of a service in a [StackCheck], with the EncodedRegistryAuth of Docker's API.
type StackService = model.StackService

// A Reservation is the body of POST /ovnd/stack/reserve. The swarm then gives its Addrs, by network name, only to
// services that ask for them. It replaces the Stack's earlier reservation; one without addresses ends that.
type Reservation = model.Reservation
