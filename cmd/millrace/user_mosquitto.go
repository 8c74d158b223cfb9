package main

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// warnAboutMosquitto prints a warning if the password file is Mosquitto's, and the coming change
// can make it unreadable for Mosquitto.
func (u *userOptions) warnAboutMosquitto(hashesAreReadable bool) {
	f, err := os.Open(u.path)
	if err != nil { // the file is new, or the command uses the API
		return
	}
	defer f.Close()
	// The edit reports any error.
	start, _ := io.ReadAll(io.LimitReader(textfile.NewReader(f), users.LargeFileSize))
	text := string(start)
	// Only Mosquitto writes $7$. Version 1.6 writes $6$, but so does --generate.
	isMosquittos := strings.Contains(text, ":$7$") || strings.Contains(text, ":$6$") && filepath.Base(u.path) != datadir.Users
	if isMosquittos && !hashesAreReadable {
		fmt.Fprintf(u.c.ErrOrStderr(), "warning: Mosquitto may no longer read %s after this change, because it lacks the new hash algorithm. "+
			"If Mosquitto still needs the file, set the password with mosquitto_passwd, or with --generate and without --scram\n", u.path)
	}
}

// hasOnlyMosquittoHashes reports whether every build of Mosquitto 2 can read the batch's hashes.
func hasOnlyMosquittoHashes(b *users.Batch) bool {
	return b.Mode == users.ImportRemove || !slices.ContainsFunc(b.Rows, func(row users.BatchRow) bool {
		hash := string(row.Hash)
		return hash != "" && !strings.HasPrefix(hash, "$6$") && !strings.HasPrefix(hash, "$7$")
	})
}
