package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// warnAboutMosquitto prints a warning if the password file is Mosquitto's, and the coming change
// can make it unreadable for Mosquitto.
func (u *userOptions) warnAboutMosquitto(hashesAreReadable bool) {
	f, err := os.Open(u.path)
	if err != nil { // the file is new, or on another machine
		return
	}
	defer f.Close()
	start, _ := io.ReadAll(io.LimitReader(f, users.LargeFileSize)) // the edit reports errors
	text := string(start)
	// Only Mosquitto writes $7$. Version 1.6 writes $6$, but so does --generate.
	isMosquittos := strings.Contains(text, ":$7$") || strings.Contains(text, ":$6$") && filepath.Base(u.path) != datadir.Users
	const warning = "warning: Mosquitto may no longer read %s after this change, because %s. If Mosquitto still needs the file, %s\n"
	switch {
	case !isMosquittos:
	case len(text) == users.LargeFileSize && u.running:
		fmt.Fprintf(u.c.ErrOrStderr(), warning, u.path, "the node appends changes to a large file in its own format", "give it a separate copy")
	case !hashesAreReadable:
		fmt.Fprintf(u.c.ErrOrStderr(), warning, u.path, "it lacks the new hash algorithm", "set the password with mosquitto_passwd, or with --generate and without --scram")
	}
}

// hasOnlyMosquittoHashes reports whether every build of Mosquitto 2 can read the batch's hashes.
func hasOnlyMosquittoHashes(b *users.Batch) bool {
	return b.Mode == users.ImportRemove || !slices.ContainsFunc(b.Rows, func(row users.BatchRow) bool {
		hash := string(row.Hash)
		return hash != "" && !strings.HasPrefix(hash, "$6$") && !strings.HasPrefix(hash, "$7$")
	})
}
