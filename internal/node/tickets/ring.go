// Package tickets generates, rotates, stores and shares the secrets from which TLS listeners derive
// their session ticket keys. Clients can therefore resume TLS sessions after a restart and on other
// nodes.
//
// The secrets are not stored in the catalog, because the catalog's log would keep expired secrets
// and is included in backups. The secrets also need no consensus: nodes exchange their sets and
// keep the union.
package tickets

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/store/datadir"
)

const (
	rotationInterval = 24 * time.Hour
	// sharingTime is how long a secret keeps encrypting new tickets after the next secret was
	// generated. The delay lets the new secret reach all nodes before any ticket depends on it.
	sharingTime = time.Minute
	// lifetime is how long a secret is kept. A secret must outlive the last ticket that it
	// encrypted, and crypto/tls accepts a ticket for seven days.
	lifetime = rotationInterval + sharingTime + 7*24*time.Hour
	// maxClockSkew is how far in the future a secret's creation time may be. Secrets with a later
	// time are discarded. Such a secret would count as recent for too long, and no new secret would
	// be generated in the meantime.
	maxClockSkew = time.Hour
	// maxSecrets limits the number of secrets, and with it the work needed to reject an invalid
	// ticket. Above the limit, the oldest secrets are discarded.
	maxSecrets = 64
	secretSize = 32
)

type secret struct {
	// Created is in Unix seconds. It is a system date, like the dates in tickets and certificates.
	Created int64  `json:"created"`
	Value   []byte `json:"value"`
}

func compareSecrets(a, b secret) int {
	return cmp.Or(cmp.Compare(b.Created, a.Created), bytes.Compare(a.Value, b.Value))
}

// secretSet is the content of datadir.TicketsFile, and the request and response of an exchange.
type secretSet struct {
	Secrets []secret `json:"secrets"` // newest first; immutable
}

// Ring holds the secrets of a node. The Secrets method is safe for concurrent use. Calls to Refresh
// and Run must not overlap.
type Ring struct {
	dir *datadir.Dir
	log *slog.Logger
	now func() time.Time

	// These fields are owned by the caller of Refresh.
	savedVersion   int
	saveFailed     bool
	sharedVersions map[uint64]int // by peer

	mu      sync.Mutex
	set     secretSet  // guarded by mu
	version int        // guarded by mu; increases when set changes
	ordered [][32]byte // guarded by mu; the result of Secrets
}

// Open loads the secrets in dir. The function now returns the system date. If the file with the
// secrets is unreadable, Open logs the error and the file is replaced. That is safe, because losing
// the secrets only forces clients to do full handshakes.
func Open(dir *datadir.Dir, now func() time.Time, log *slog.Logger) *Ring {
	r := &Ring{dir: dir, log: log, now: now, sharedVersions: make(map[uint64]int)}
	var stored secretSet
	if err := dir.ReadJSON(datadir.TicketsFile, &stored); err != nil {
		log.Warn("failed to read TLS session ticket secrets, generating a new one", "error", err)
		stored = secretSet{}
	}
	r.mergeSecrets(stored)
	return r
}

// Secrets returns at least one secret. The first is for new tickets. The caller must not modify the
// result.
func (r *Ring) Secrets() [][32]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ordered
}

// mergeSecrets adds the given secrets to the ring, discards expired secrets, and generates a new
// secret if rotation is due. It returns the resulting set and its version.
func (r *Ring) mergeSecrets(other secretSet) (secretSet, int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	age := func(s secret) time.Duration { return now.Sub(time.Unix(s.Created, 0)) }
	all := slices.DeleteFunc(slices.Concat(r.set.Secrets, other.Secrets), func(s secret) bool {
		return len(s.Value) != secretSize || age(s) >= lifetime || age(s) < -maxClockSkew
	})
	slices.SortFunc(all, compareSecrets)
	all = slices.CompactFunc(all, func(a, b secret) bool { return compareSecrets(a, b) == 0 })
	if len(all) == 0 || age(all[0]) >= rotationInterval {
		all = slices.Insert(all, 0, secret{now.Unix(), make([]byte, secretSize)})
		rand.Read(all[0].Value)
	}
	all = all[:min(len(all), maxSecrets)]
	if slices.CompareFunc(all, r.set.Secrets, compareSecrets) != 0 {
		r.set = secretSet{all}
		r.version++
	}
	// The first secret encrypts new tickets. Among the secrets that are recent enough for that,
	// choose the oldest, because it is the most likely to have reached every node.
	r.ordered = make([][32]byte, len(all))
	for i, s := range all {
		r.ordered[i] = [32]byte(s.Value)
		if age(s) < rotationInterval+sharingTime {
			r.ordered[0], r.ordered[i] = r.ordered[i], r.ordered[0]
		}
	}
	return r.set, r.version
}

// saveSecrets writes the secrets if they have changed. After a failure, they stay in use and the
// next call tries again.
func (r *Ring) saveSecrets() {
	set, version := r.mergeSecrets(secretSet{})
	if version == r.savedVersion {
		return
	}
	text, err := json.Marshal(set)
	if err == nil {
		err = r.dir.Write(datadir.TicketsFile, string(text)+"\n")
	}
	if err == nil {
		r.savedVersion = version
	} else if !r.saveFailed {
		r.log.Warn("failed to save TLS session ticket secrets, retrying", "error", err)
	}
	r.saveFailed = err != nil
}
