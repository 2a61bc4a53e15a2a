// Package stored finds the directories in which ovnd keeps files for this user, and removes them for
// `ovnd uninstall`.
//
// "rm -r" is not enough: images have read-only directories, and the files of containers may belong to the user's
// subordinate IDs. It also does too much, because it enters mounted directories, and because a state directory that
// the user has chosen may hold other files too.
package stored
