package gateway

import (
	"strings"
	"time"

	"github.com/moby/moby/api/types/events"
)

// Types of events. Every manager makes them from raft's changes.
const (
	typeGuest      events.Type = "guest"
	typeInvitation events.Type = "invitation"
)

func event(kind events.Type, action events.Action, id string, attributes map[string]string) events.Message {
	now := time.Now()
	return events.Message{
		Scope: "swarm", Type: kind, Action: action, Actor: events.Actor{ID: id, Attributes: attributes},
		Time: now.Unix(), TimeNano: now.UnixNano(),
	}
}

// invitationEvents returns the events of a change. old is nil for a new invitation.
func invitationEvents(old, inv *invitation) []events.Message {
	action := events.ActionCreate
	switch {
	case old == nil:
	case old.Removed.IsZero() && !inv.Removed.IsZero():
		action = events.ActionRemove
	default:
		return nil
	}
	return []events.Message{event(typeInvitation, action, inv.ID, map[string]string{"name": inv.Name, "networks": strings.Join(inv.Networks, ",")})}
}

// guestEvents returns the events of a change. old is nil for a new guest, and inv may be nil.
func guestEvents(old, g *guest, inv *invitation) []events.Message {
	attributes := map[string]string{"name": g.Name, "from": g.From.String(), "manager": g.ManagerName}
	if inv != nil {
		attributes["invitation"] = inv.Name
	}
	var action events.Action
	switch {
	case old == nil:
		action = "join"
	case old.EndReason == "" && g.EndReason != "":
		action, attributes["reason"] = "end", g.EndReason
	case old.InvitationID != g.InvitationID:
		action = events.ActionUpdate
	case g.Connected && !old.Since.Equal(g.Since):
		action = events.ActionConnect
	case old.Connected && !g.Connected:
		action = events.ActionDisconnect
	default:
		return nil
	}
	return []events.Message{event(typeGuest, action, g.ID, attributes)}
}

func replacementEvent(l *lease, ended bool) events.Message {
	action := events.Action("replace")
	if ended {
		action = "restore"
	}
	if l.Instance {
		action = "serve"
		if ended {
			action = "withdraw"
		}
	}
	if l.Guest == "" { // a manager's own program
		return event(events.ServiceEventType, action, l.ServiceID, map[string]string{"name": l.Service, "by": l.By})
	}
	return event(typeGuest, action, l.Guest, map[string]string{"name": l.By, "service": l.Service})
}
