package datadir

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// hasWorkers reports whether an archive has the data of storeWorkers and changeSettings.
func hasWorkers(archive string) bool { return !strings.HasPrefix(archive, "0.1.0-") }

// changeSettings sets quotas through the admin API, which the commands that create queues and
// backlogs then carry. Each run replaces a value of the previous one.
func changeSettings(t *testing.T, admin string, life int) {
	runProgram(t, "config", "set", "--confirm-risks", "--admin", admin, "quotas.workers.users=[anna, tina]",
		fmt.Sprint("quotas.workers.user.max_queues=", 20+life), "quotas.workers.user.max_queue_bytes=1GiB")
}

// workerUsers has a user without a tenant, and one with a tenant.
var workerUsers = []string{"anna", "tina"}

// storeWorkers makes a node store a dead letter, and for each of workerUsers a group's backlog.
func storeWorkers(t *testing.T, address string, life int) {
	name := func(s string) string { return fmt.Sprint(s, life) }
	for _, user := range workerUsers {
		member := visit(t, address, name("member"), client.Options{Username: user})
		if err := member.SubscribeTo(t.Context(), 2, "$share/billing/"+name("invoices")); err != nil {
			t.Fatal(err)
		}
		member.Disconnect(nil)
		p := visit(t, address, name("biller"), client.Options{Username: user})
		p.publishMessage(name("invoices"), user+"1", 1, false)
		p.publishMessage(name("invoices"), user+"2", 2, false)
	}
	rejecter := visit(t, address, name("rejecter"), client.Options{ManualAck: true})
	if err := rejecter.SubscribeTo(t.Context(), 1, "$queue/"+name("jobs")); err != nil {
		t.Fatal(err)
	}
	rejecter.publishMessage("$queue/"+name("jobs"), "poison", 1, false)
	if err := rejecter.Ack(receive(t, rejecter.Client), mqtt.PayloadFormatInvalid); err != nil {
		t.Fatal(err)
	}
	// Wait for the dead letter, and leave it unacknowledged.
	if err := rejecter.SubscribeTo(t.Context(), 1, "$queue/"+name("jobs")+".dlq"); err != nil {
		t.Fatal(err)
	}
	receive(t, rejecter.Client)
	rejecter.Disconnect(nil)
}

// checkWorkers checks the data of storeWorkers. The only member of each group ends its session
// first, and the backlog must wait for the next member.
func checkWorkers(t *testing.T, visit visitFunc, life int) {
	name := func(s string) string { return fmt.Sprint(s, life) }
	for _, user := range workerUsers {
		visit(name("member"), client.Options{Username: user, CleanStart: true}).Disconnect(nil)
		successor := visit(name("successor"), client.Options{Username: user})
		if err := successor.SubscribeTo(t.Context(), 2, "$share/billing/"+name("invoices")); err != nil {
			t.Fatal(err)
		}
		successor.expectMessages("a backlog", name("invoices")+" "+user+"1 1 false text []", name("invoices")+" "+user+"2 2 false text []")
	}
	visit(name("rejecter"), client.Options{}).expectMessages("a dead letter", "$queue/"+name("jobs")+".dlq poison 1 false text []")
}

// checkSettings checks that the changes of the cluster settings are in effect, and that no node
// takes its outdated file for an edit.
func checkSettings(t *testing.T, address string) {
	var c adminapi.Settings
	getJSON(t, address, "config", &c)
	if i := slices.IndexFunc(c.Items, func(s adminapi.Setting) bool { return s.Key == "quotas.workers.user.max_queues" }); i < 0 || c.Items[i].Values["n1"] != "21" {
		t.Errorf("the quota is missing from %v", c.Items)
	}
	for _, n := range c.Status {
		if slices.Contains(n.Unapplied, "limits.max_topic_levels") {
			t.Errorf("%s reports edits of %v", n.Node, n.Unapplied)
		}
	}
}

// checkLevel checks that a node that has just started a cluster of its own is at this version's
// feature level.
func checkLevel(t *testing.T, address string) {
	var c adminapi.Cluster
	if getJSON(t, address, "cluster", &c); feature.Level(c.FeatureLevel) != feature.Supported() {
		t.Errorf("the node serves clients at feature level %d", c.FeatureLevel)
	}
}

func getJSON(t *testing.T, address, path string, into any) {
	t.Helper()
	r, err := http.Get("http://" + address + "/api/v1/" + path)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if err := json.NewDecoder(r.Body).Decode(into); err != nil || r.StatusCode != http.StatusOK {
		t.Fatalf("GET %s: %s: %v", path, r.Status, err)
	}
}
