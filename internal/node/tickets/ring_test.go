package tickets

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

func openRing(t *testing.T, file string, now *time.Time) *Ring {
	t.Helper()
	dir, err := datadir.Open(memdisk.New(), "data")
	if err == nil {
		err = dir.Write(datadir.TicketsFile, file)
	}
	if err != nil {
		t.Fatal(err)
	}
	return Open(dir, func() time.Time { return *now }, slog.New(slog.DiscardHandler))
}

// storedFile is a TICKETS file in its first format, which must stay readable.
const storedFile = `{"secrets":[{"created":1800000000,"value":"AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="}]}`

func TestSecretsRotateAndExpire(t *testing.T) {
	created, stored := time.Unix(1800000000, 0), [32]byte{1}
	now := created
	r := openRing(t, storedFile, &now)
	for _, c := range []struct {
		age                time.Duration
		count              int
		encrypts, decrypts bool
	}{
		{0, 1, true, true},
		{rotationInterval, 2, true, true},
		{rotationInterval + sharingTime, 2, false, true},
		{lifetime - time.Second, 3, false, true},
		{lifetime, 2, false, false},
	} {
		now = created.Add(c.age)
		r.Refresh(t.Context(), nil)
		got := r.Secrets()
		if len(got) != c.count || (got[0] == stored) != c.encrypts || slices.Contains(got, stored) != c.decrypts {
			t.Errorf("got %x, want %+v", got, c)
		}
		var file secretSet
		if err := r.dir.ReadJSON(datadir.TicketsFile, &file); err != nil || len(file.Secrets) != c.count {
			t.Errorf("at age %v the file has %d secrets: %v", c.age, len(file.Secrets), err)
		}
	}
}

func TestUnusableSecretsAreReplaced(t *testing.T) {
	now := time.Unix(1700000000, 0)
	for name, file := range map[string]string{"future": storedFile, "truncated": storedFile[:30], "short": `{"secrets":[{"created":1700000000,"value":"AQ=="}]}`} {
		if got := openRing(t, file, &now).Secrets(); len(got) != 1 || got[0] == [32]byte{1} || got[0] == [32]byte{} {
			t.Errorf("%s: %x", name, got)
		}
	}
}
