package access

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/mqtt"
)

func deviceIdentity(name string) *ClientIdentity {
	remote := net.TCPAddrFromAddrPort(netip.MustParseAddrPort("10.1.2.3:40000"))
	return &ClientIdentity{Listener: "mqtt", Remote: remote, Version: mqtt.V5, ClientID: name, User: name, Method: ByPassword}
}

func TestPackedIdentityRoundTrip(t *testing.T) {
	full := &ClientIdentity{
		Listener: "tls", Remote: net.TCPAddrFromAddrPort(netip.MustParseAddrPort("[2001:db8::1]:65535")), Version: mqtt.V311,
		ClientID: strings.Repeat("c", 20_000), User: "anna", Forwarded: true, Method: BySCRAM, HasAllTenants: true, Tenant: "acme",
		Groups: []string{"a", "b", "c", "d", "e"}, Superuser: true, Generation: 300,
	}
	for _, who := range []*ClientIdentity{deviceIdentity("d"), full, {Method: ByPassword}} {
		packed := who.Pack(nil)
		if got := packed.Unpack(); !reflect.DeepEqual(got, who) || packed.User() != who.User || packed.Author() != who.Author(false) {
			t.Errorf("%+v was unpacked as %+v", who, got)
		}
		for end := range len(packed.Author()) {
			if _, ok := unpackAuthor(packed.Author()[:end], nil); ok {
				t.Fatalf("the first %d bytes of an author were accepted", end)
			}
		}
	}
	if n := reflect.TypeFor[ClientIdentity]().NumField(); n != 24 {
		t.Errorf("ClientIdentity has %d fields; Pack must store or refuse each new one", n)
	}
}

// openFleet returns the access components for users named d0, d1 and so on.
func openFleet(t *testing.T, size int) (*Authenticator, *Rules) {
	var text strings.Builder
	hash := users.HashSecret([]byte("secret"))
	for i := range size {
		fmt.Fprintf(&text, "d%d:%s:devices\n", i, hash)
	}
	o := LoginOptions{Order: DefaultOrder(), Users: users.Input{File: "users", FileText: text.String()}}
	logins, err := OpenLogins(o, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(logins.Close)
	set, err := rules.ParseYAML([]byte(`rules: [{groups: devices, allow: all, topics: ["data/%u"]}]`), "rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	node := new(Rules)
	node.Set(set)
	return logins, node
}

// A backlog checks the author of each message, and a fleet has more authors than a cache can hold.
func TestAuthorCheckDoesNotAllocate(t *testing.T) {
	const size = 2 * maxAuthors
	logins, node := openFleet(t, size)
	checker := NewAuthorChecker(logins, node)
	var authors []string
	var topics [][]byte
	for i := range size {
		name := fmt.Sprint("d", i)
		authors, topics = append(authors, deviceIdentity(name).Author(false)), append(topics, []byte("data/"+name))
	}
	allocations := testing.AllocsPerRun(1, func() {
		for i, author := range authors {
			if !checker.CanPublish(author, topics[i], 1, false) || checker.CanPublish(author, topics[(i+1)%size], 1, false) {
				t.Fatalf("wrong verdict for author %d", i)
			}
		}
	})
	if allocations > 0 {
		t.Errorf("%d checks allocate %v times", 2*size, allocations)
	}
	if err := logins.SetUsers(users.Input{File: "users"}); err != nil {
		t.Fatal(err)
	}
	if checker.CanPublish(authors[0], topics[0], 1, false) {
		t.Error("a removed user is still a valid author")
	}
}

func TestLoginTakesLittleMemory(t *testing.T) {
	const size, limit = 20_000, 300
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before := heap()
	logins, node := openFleet(t, size)
	rights, packed := make([]*Rights, size), make([]PackedIdentity, size)
	for i := range size {
		who := deviceIdentity(fmt.Sprint("d", i))
		who.Groups = []string{"devices"}
		rights[i] = node.For(who)
		packed[i] = who.Pack(rights[i])
		_, err := rights[i].Subscribe("data/"+who.User, 1)
		if err != nil || rights[i].Publish([]byte("data/"+who.User), 1, false) != nil {
			t.Fatal("a device is denied its own topic")
		}
	}
	if each := (heap() - before) / size; each > limit {
		t.Errorf("a user with a connected client takes %d bytes, more than %d", each, limit)
	}
	runtime.KeepAlive([]any{logins, rights, packed})
}

// A client must not be compared with many patterns, nor a long client ID scanned, for each packet.
func TestCostlyRuleSelectionIsCached(t *testing.T) {
	for clients, id := range map[int]string{1000: "d", 1: strings.Repeat("d", 60_000)} {
		node := new(Rules)
		node.Set(rules.New([]*rules.Rule{{ClientMatch: rules.ClientMatch{Clients: slices.Repeat([]string{"other-*"}, clients)}, Actions: rules.Publish}}, nil))
		publisher, subscriber := node.For(deviceIdentity(id)), node.For(deviceIdentity(id))
		_ = publisher.Publish([]byte("t"), 0, false)
		_, _ = subscriber.Subscribe("t", 0)
		if publisher.cached.Load() == nil || subscriber.cached.Load() == nil {
			t.Errorf("a list of %d clients and an ID of %d bytes are compared again and again", clients, len(id))
		}
	}
}

func TestOnlyRightsStoreTheGroupsOfAPasswordUser(t *testing.T) {
	_, node := openFleet(t, 1)
	who := deviceIdentity("d0")
	who.Groups = []string{"devices"}
	if author := who.Author(false); author != deviceIdentity("d0").Author(false) {
		t.Errorf("each message stores the groups: %q", author)
	}
	if stored := (&StoredRights{rules: node, encoded: node.For(who).Encode()}); !stored.Receive([]byte("data/d0")) {
		t.Error("a stored session has lost its groups")
	}
}
