package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// A Configurator gives the API access to a node's settings. It is safe for concurrent use.
type Configurator interface {
	Store() *configuration.VersionStore
	// Read returns this node's copy of the current cluster settings.
	Read() *configuration.State
	// ReadOwn loads the node's own configuration again, without applying it.
	ReadOwn() (*configuration.Own, error)
	// Check validates cluster settings on this node.
	Check(config.Document) (ConfigCheck, error)
	// Apply returns when this node has tried to put its copy into effect. If rereads is true, it
	// also reads the secrets and files of a version that is already in effect.
	Apply(rereads bool)
	Status() *ConfigStatus
}

// ConfigCheck is the result of validating cluster settings on one node.
type ConfigCheck struct {
	Error  string
	Excess int            // queued messages of sessions beyond the new limits
	Config *config.Config `json:"-"` // the node's settings after the change
}

// ConfigStatus describes the settings of one node.
type ConfigStatus struct {
	Node            string            `json:"node"`
	Version         uint64            `json:"version" doc:"Version of the cluster settings that is in effect."`
	RestartRequired []string          `json:"restart_required,omitempty" doc:"Changed settings that keep their old value until the node restarts."`
	Unapplied       []string          `json:"unapplied,omitempty" doc:"Cluster settings that were edited in the node's own configuration, and are not in effect."`
	Invalid         string            `json:"invalid,omitempty" doc:"Errors in those settings."`
	ReloadError     string            `json:"reload_error,omitempty" doc:"Reason why the last reload has failed."`
	Unavailable     map[string]string `json:"unavailable,omitempty" doc:"Features that lack a secret or file on this node, each with the error."`
	Error           string            `json:"error,omitempty" doc:"Reason why the current version is not in effect."`

	Settings []config.Setting `json:"-"`
}

// ConfigChange is a request to change the cluster settings. At most one of Settings, Own and
// Rollback replaces them all. Unset, Set and Lists apply afterwards.
type ConfigChange struct {
	Version      *uint64             `json:"version,omitempty" doc:"Version that the change is based on. The request fails if that is not the current one."`
	Settings     map[string]any      `json:"settings,omitzero" doc:"All cluster settings, by key. An entry, such as quotas.NAME, has the value {}. A masked secret keeps its current value."`
	Own          bool                `json:"own,omitempty" doc:"Whether to take all cluster settings from the configuration of the node that receives the request."`
	Rollback     *uint64             `json:"rollback,omitempty" doc:"Earlier version whose settings to restore."`
	Unset        []string            `json:"unset,omitempty" doc:"Keys of settings to reset to their defaults, or of entries to remove."`
	Set          map[string]string   `json:"set,omitempty" doc:"Values by key, in the syntax of the flag --set."`
	Lists        map[string][]string `json:"lists,omitempty" doc:"Items of list settings by key. They may contain commas. A masked secret keeps its current value."`
	Users        *string             `json:"users,omitempty" doc:"Content of the file that access.users names. Required if that name changes."`
	Rules        *string             `json:"rules,omitempty" doc:"Content of the file that access.rules names. Required if that name changes."`
	RunWithout   []string            `json:"run_without,omitempty" doc:"Protections that 'settings' or 'own' omits on purpose, as in node.run_without. With 'own', the node's list also counts."`
	DryRun       bool                `json:"dry_run,omitempty" doc:"Whether to validate and preview the change without applying it."`
	Confirm      bool                `json:"confirm,omitempty" doc:"Whether to apply the change even if it has risks or losses."`
	ConfirmRisks bool                `json:"confirm_risks,omitempty" doc:"Whether to apply the change even if it has risks. It still fails if it has losses."`
	Comment      string              `json:"comment,omitempty" doc:"Note for the history, up to 200 bytes."`
}

// ConfigResult is the preview or the result of a ConfigChange.
type ConfigResult struct {
	Previous uint64          `json:"previous" doc:"Version that the change is based on."`
	Version  uint64          `json:"version" doc:"Current version. It equals 'previous' unless the change was applied."`
	Changes  []config.Change `json:"changes"`
	Losses   []string        `json:"losses,omitempty" doc:"Messages that the change deletes. The change needs 'confirm' then."`
	Risks    []string        `json:"risks,omitempty" doc:"Parts of the change that are not known to be harmless, such as any change to an access setting. The change needs 'confirm_risks' or 'confirm' then."`
	Warnings []string        `json:"warnings,omitempty" doc:"Notes that need no confirmation, such as on literal secrets."`
	Nodes    []ConfigStatus  `json:"nodes,omitempty" doc:"State of each node after the change."`
	Missing  []string        `json:"missing,omitempty" doc:"Cluster nodes that did not respond. They apply the change when they catch up."`
}

// ConfigVersion is an entry in the history of the cluster settings.
type ConfigVersion struct {
	Version uint64          `json:"version"`
	Time    string          `json:"time" format:"date-time"`
	Author  string          `json:"author"`
	Comment string          `json:"comment,omitempty"`
	Changes []config.Change `json:"changes" doc:"Changes since the previous version. Empty if that one is no longer kept."`
}

// ConfigExport holds one version of the cluster settings.
type ConfigExport struct {
	Version   uint64 `json:"version"`
	Text      string `json:"text" doc:"The settings as YAML, with the password file and the ACL rules. Secrets are masked unless they are references."`
	HasHashes bool   `json:"has_password_hashes" doc:"Whether the text contains password hashes."`
}

// ConfirmHint ends the message of a Failure with the code "unconfirmed".
const ConfirmHint = "; confirm it to apply it"

const maxConfigComment = 200

// Confirmation is what the author of a change has confirmed.
type Confirmation int

// Each Confirmation includes the previous ones.
const (
	ConfirmsNothing Confirmation = iota
	ConfirmsRisks                // see ConfigResult.Risks
	ConfirmsAll                  // also ConfigResult.Losses
)

func confirmationOf(all, risks bool) Confirmation {
	switch {
	case all:
		return ConfirmsAll
	case risks:
		return ConfirmsRisks
	}
	return ConfirmsNothing
}

// Unconfirmed describes what the change still needs a confirmation for, or returns "".
func (r *ConfigResult) Unconfirmed(given Confirmation) string {
	const maxRisks = 5
	var parts []string
	if given < ConfirmsAll {
		parts = slices.Clone(r.Losses)
	}
	if given < ConfirmsRisks {
		parts = append(parts, r.Risks[:min(len(r.Risks), maxRisks)]...)
		if more := len(r.Risks) - maxRisks; more > 0 {
			parts = append(parts, fmt.Sprintf("changes %d more settings", more))
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return "the change " + strings.Join(parts, ", and ")
}

func (a *api) registerConfigEndpoints() {
	const c = prefix + "config"
	registerJSON(a, endpoint{request: "GET " + c, role: Admin, summary: "List the settings in effect on each node, with secrets masked"}, a.listSettings)
	registerJSON(a, endpoint{request: "POST " + c, role: Admin, summary: "Preview or apply a change of the cluster settings, all or nothing", maxBodyBytes: maxImportBytes, timeout: longTimeout}, a.changeConfig)
	registerJSON(a, endpoint{request: "GET " + c + "/history", role: Admin, summary: "List the recent versions of the cluster settings, newest first"}, a.listVersions)
	registerJSON(a, endpoint{request: "GET " + c + "/export", role: Admin, summary: "Get the cluster settings as YAML"}, a.exportConfig)
	registerJSON(a, endpoint{request: "GET " + c + "/schema", role: Viewer, summary: "Describe all settings"}, func(context.Context, *struct{}) (Page[config.Description], error) {
		return Page[config.Description]{Items: config.Describe()}, nil
	})
	registerJSON(a, endpoint{request: "GET " + c + "/connector-forms", role: Viewer, summary: "Describe the settings of each kind of connector"}, func(context.Context, *struct{}) (Page[config.ConnectorForm], error) {
		return Page[config.ConnectorForm]{Items: config.ConnectorForms()}, nil
	})
}

// ReadOnly returns a Failure with status 409, for a change of something that a file defines.
func ReadOnly(format string, args ...any) error {
	return &Failure{Message: fmt.Sprintf(format, args...), Code: "read_only", status: http.StatusConflict}
}

var errConfigChanged = &Failure{Message: "another change of the settings came first; review the current version and try again", Code: "conflict", status: http.StatusConflict}

// An Edit returns the next cluster settings.
type Edit func(current *configuration.State) (configuration.Content, error)

func (a *api) changeConfig(ctx context.Context, in *struct{ Body ConfigChange }) (ConfigResult, error) {
	c := &in.Body
	if len(c.Comment) > maxConfigComment {
		return ConfigResult{}, Invalid("the comment is longer than %d bytes", maxConfigComment)
	}
	if c.DryRun {
		callerFromContext(ctx).addAuditField("dry_run", true)
	}
	p, result, err := a.propose(ctx, func(current *configuration.State) (configuration.Content, error) { return a.edit(current, c) })
	if err != nil {
		return result, err
	}
	if c.Settings != nil || c.Own {
		err = p.CheckOmissions(c.RunWithout)
	}
	if err != nil && !c.DryRun {
		return result, Invalid("%v", err)
	} else if err != nil { // the preview still shows the differences
		result.Warnings = append(result.Warnings, strings.Split(err.Error(), "\n")...)
	}
	if c.DryRun {
		return result, nil
	}
	p.Author, p.Comment = callerFromContext(ctx).describe(), c.Comment
	return result, a.commit(ctx, p, confirmationOf(c.Confirm, c.ConfirmRisks), &result)
}

// edit returns the settings that a request asks for. It completes c.RunWithout.
func (a *api) edit(current *configuration.State, c *ConfigChange) (next configuration.Content, err error) {
	if c.Version != nil && *c.Version != current.Version.Number {
		return next, errConfigChanged
	}
	next = current.Clone()
	switch {
	case c.Settings != nil && c.Own || c.Rollback != nil && (c.Settings != nil || c.Own):
		return next, Invalid("set at most one of 'settings', 'own' and 'rollback'")
	case c.Settings != nil:
		clear(next.Settings)
		for key, value := range c.Settings {
			text, _ := json.Marshal(value) // it was decoded from JSON
			next.Settings[key] = string(text)
		}
		next.Settings.Unmask(current.Settings)
	case c.Own:
		own, err := a.Config.ReadOwn()
		if err == nil {
			err = own.Problem()
		}
		if err != nil {
			return next, Invalid("%v", err)
		}
		next, c.RunWithout = own.Clone(), slices.Concat(c.RunWithout, own.Config.Node.RunWithout)
	case c.Rollback != nil:
		old, found := current.FindVersion(*c.Rollback)
		// Version 0 stands for the defaults. A cluster never ran with it, because its first version
		// is 1.
		if !found || *c.Rollback == 0 && !current.Version.IsStandalone {
			return next, NotFound("version %d of the settings is not kept; to list the versions, run `millrace config history`", *c.Rollback)
		}
		next = old
		// A rollback does not change the settings that a standalone node's own file sets.
		for _, key := range current.Version.FileKeys {
			next.Settings[key] = current.Settings[key]
			if f, isFile := current.Files[key]; isFile {
				next.Files[key] = f
			}
		}
	}
	for _, key := range c.Unset {
		if next.Settings.Unset(key) {
			continue
		}
		if err := current.Settings.CheckKey(key); err != nil {
			return next, Invalid("%v", err)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(c.Set)) {
		if err := next.Settings.Set(key, c.Set[key]); err != nil {
			return next, Invalid("%v", err)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(c.Lists)) {
		if err := next.Settings.SetList(key, c.Lists[key]); err != nil {
			return next, Invalid("%v", err)
		}
	}
	if len(c.Lists) > 0 {
		next.Settings.Unmask(current.Settings)
	}
	names := next.Settings.WithoutQueues().Unresolved().Access
	return next, errors.Join(attachFile(next, configuration.UsersKey, names.Users, c.Users), attachFile(next, configuration.RulesKey, names.Rules, c.Rules))
}

// attachFile gives c the content of the file that a key names. The node never reads that file.
func attachFile(c configuration.Content, key, name string, text *string) error {
	switch {
	case name == "" && text != nil:
		return Invalid("%s: the request has the content of a file, but the setting does not name one", key)
	case name == "":
		delete(c.Files, key)
	case text != nil:
		c.Files[key] = configuration.NewFile(name, *text)
	case c.Files[key].Name != name:
		return Invalid("%s: the request lacks the content of %s", key, name)
	}
	return nil
}

// ChangeConfig validates a change of the cluster settings on all nodes, and applies it. It refuses
// a change whose risks or losses are not confirmed.
func (nc *NodeComponents) ChangeConfig(ctx context.Context, author string, given Confirmation, edit Edit) (ConfigResult, error) {
	p, result, err := nc.propose(ctx, edit)
	if err != nil {
		return result, err
	}
	p.Author = author
	return result, nc.commit(ctx, p, given, &result)
}

type checkConfigRequest struct{ Settings config.Document }

func (nc *NodeComponents) localCheckConfig(_ context.Context, q *checkConfigRequest) (*ConfigCheck, error) {
	check, err := nc.Config.Check(q.Settings)
	if err != nil {
		check.Error = secrets.Mask(err.Error())
	}
	return &check, nil
}

// checkTimeout is how long a node may take to validate or apply settings.
const checkTimeout = 20 * time.Second

// propose validates a change on all nodes that respond, and returns it with its preview.
func (nc *NodeComponents) propose(ctx context.Context, edit Edit) (p *configuration.Proposal, result ConfigResult, err error) {
	if nc.Member != nil {
		if err := nc.Replicas.Sync(ctx); err != nil {
			return nil, result, err
		}
	}
	current := nc.Config.Read()
	p = &configuration.Proposal{From: current}
	if p.Content, err = edit(current); err != nil {
		return nil, result, err
	}
	if nc.Member == nil {
		p.FileKeys = current.Version.FileKeys
	}
	if err := nc.checkFileKeys(p); err != nil {
		return nil, result, err
	}
	if err := p.CheckFiles(current.Content); err != nil {
		return nil, result, Invalid("%v", err)
	}
	all, missing, err := callNodes(ctx, nc, peerCall{method: "CheckConfig", timeout: checkTimeout}, &checkConfigRequest{p.Settings}, nc.localCheckConfig)
	if err = cmp.Or(err, nc.reportProblems(all)); err != nil {
		return nil, result, err
	}
	// A new reference must be allowed by every node, so it is rejected while a node is down. The
	// references of the kept versions are exempt, so that a rollback still works then.
	known := map[config.Reference]string{}
	for _, v := range current.Versions() {
		maps.Copy(known, v.Settings.References())
	}
	for r, key := range p.Settings.References() {
		if known[r] == "" && len(missing) > 0 {
			text := fmt.Sprintf("%s: every node must allow the %s %s; try again when all nodes are up, or remove those that are gone", key, r.Kind, r.Name)
			return nil, result, &Failure{Message: text, Code: "unavailable", Missing: missing, status: http.StatusServiceUnavailable}
		}
	}
	excess := 0
	for _, r := range all {
		excess, p.Config = excess+r.value.Excess, cmp.Or(p.Config, r.value.Config)
	}
	number := current.Version.Number
	result = ConfigResult{Previous: number, Version: number, Changes: append([]config.Change{}, current.Diff(p.Content)...), Missing: missing}
	if result.Losses, err = nc.Config.Store().ListLosses(p); err != nil {
		return nil, result, Invalid("%s", stripPackagePrefixes(err.Error()))
	}
	if excess > 0 {
		result.Losses = append(result.Losses, fmt.Sprintf("lets new messages displace %d messages that sessions have queued", excess))
	}
	result.Risks = append(nc.listDeclaredExposures(p), p.ListRisks()...)
	if result.Warnings, err = nc.reviewPasswordFile(ctx, p); err != nil {
		return nil, result, err
	}
	for _, key := range current.Settings.ListLiteralSecrets(p.Settings) {
		result.Warnings = append(result.Warnings, key+" has a literal secret, which is stored on each node and in backups; to avoid that, use a reference such as ${file:PATH}")
	}
	return p, result, nil
}

// checkFileKeys returns an error if a proposal changes what the file of a standalone node sets.
// That includes a key that the file has gained since the last reload. It would otherwise count as a
// setting from the API, and outlive its removal from the file.
func (nc *NodeComponents) checkFileKeys(p *configuration.Proposal) error {
	changes := func(key string) bool {
		return p.Settings[key] != p.From.Settings[key] || p.Files[key] != p.From.Files[key]
	}
	if i := slices.IndexFunc(p.FileKeys, changes); i >= 0 {
		return ReadOnly("%s is set by the node's own configuration; change it there, and run `millrace reload`", p.FileKeys[i])
	} else if nc.Member != nil {
		return nil
	}
	// If the file cannot be read, it cannot be reloaded either, so its new keys are ignored.
	if own, err := nc.Config.ReadOwn(); err == nil {
		for _, key := range slices.Sorted(maps.Keys(own.Settings)) {
			if changes(key) {
				return ReadOnly("%s is set by the node's own configuration; to apply that, run `millrace reload`", key)
			}
		}
	}
	return nil
}

// reportProblems returns the validation errors of the nodes, or nil. It names the nodes unless all
// agree.
func (nc *NodeComponents) reportProblems(all []nodeResponse[ConfigCheck]) error {
	var lines []string
	for _, r := range all {
		if !slices.ContainsFunc(all, func(other nodeResponse[ConfigCheck]) bool { return other.value.Error != r.value.Error }) && r.value.Error != "" {
			return Invalid("%s", r.value.Error)
		}
		for line := range strings.Lines(r.value.Error) {
			lines = append(lines, r.node+": "+strings.TrimSpace(line))
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return Invalid("%s", strings.Join(lines, "\n"))
}

// commit applies a proposal, and completes its preview.
func (nc *NodeComponents) commit(ctx context.Context, p *configuration.Proposal, given Confirmation, result *ConfigResult) (err error) {
	if text := result.Unconfirmed(given); text != "" {
		return unconfirmed(text)
	}
	if result.Version, err = nc.Config.Store().Commit(ctx, p); errors.Is(err, catalog.ErrOutdated) {
		return errConfigChanged
	} else if err != nil {
		return err
	}
	callerFromContext(ctx).addAuditField("version", result.Version)
	nc.Config.Apply(false)
	nc.Replicas.AwaitNodes(ctx)
	// If the settings are unchanged, the nodes reread their secrets and files, which may have
	// changed. The error is ignored, because at least this node responds.
	request := &configStatusRequest{Rereads: result.Version == result.Previous}
	all, missing, _ := callNodes(ctx, nc, peerCall{method: "ConfigStatus", timeout: checkTimeout}, request, nc.localConfigStatus)
	result.Missing = missing
	for _, r := range all {
		result.Nodes = append(result.Nodes, *r.value)
		if r.value.Version < result.Version {
			noteUnconfirmed(ctx, r.node)
		}
	}
	return nil
}

type configStatusRequest struct{ Rereads bool }

func (nc *NodeComponents) localConfigStatus(_ context.Context, q *configStatusRequest) (*ConfigStatus, error) {
	if q.Rereads {
		nc.Config.Apply(true)
	}
	return nc.Config.Status(), nil
}

// setKeys changes single settings for a request that is about something else, such as a queue.
func (a *api) setKeys(ctx context.Context, given Confirmation, values config.Document) error {
	_, err := a.ChangeConfig(ctx, callerFromContext(ctx).describe(), given, func(current *configuration.State) (configuration.Content, error) {
		next := current.Clone()
		maps.Copy(next.Settings, values)
		return next, nil
	})
	return err
}

func (a *api) listVersions(context.Context, *struct{}) (page Page[ConfigVersion], err error) {
	current := a.Config.Read()
	page.Items = []ConfigVersion{}
	for _, v := range current.Versions() {
		item := ConfigVersion{Version: v.Number, Time: a.date(v.Time), Author: v.Author, Comment: v.Comment, Changes: []config.Change{}}
		if previous, found := current.FindVersion(v.Number - 1); found {
			content, _ := current.FindVersion(v.Number)
			item.Changes = append(item.Changes, previous.Diff(content)...)
		}
		page.Items = append(page.Items, item)
	}
	return page, nil
}

func (a *api) exportConfig(_ context.Context, in *struct {
	Version uint64 `query:"version" doc:"An earlier version. The default is the current one."`
}) (out ConfigExport, err error) {
	current := a.Config.Read()
	out.Version = cmp.Or(in.Version, current.Version.Number)
	content, found := current.FindVersion(out.Version)
	if !found {
		return out, NotFound("version %d of the settings is not kept", out.Version)
	}
	// The catalog lacks the files that a standalone node's own configuration names, but
	// current.Content includes them.
	if out.Version == current.Version.Number {
		content = current.Content
	}
	var text bytes.Buffer
	fmt.Fprintf(&text, "# Version %d of the cluster settings\n", out.Version)
	rules := content.Files[configuration.RulesKey]
	if out.HasHashes = content.Files[configuration.UsersKey].Text != "" || access.RedactRules(rules.Text, rules.Name) != rules.Text; out.HasHashes {
		text.WriteString("# This file contains password hashes. Store it securely.\n")
	}
	err = content.Settings.WriteYAML(&text, content.Texts())
	out.Text = text.String()
	return out, err
}
