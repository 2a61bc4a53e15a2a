// Package guests has a manager's commands for invitations and guests: invite and guest.
package guests
