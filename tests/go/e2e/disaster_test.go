package e2e

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// stepTimeout is several times what the longest step takes on a busy machine.
const stepTimeout = 3 * time.Minute

const (
	nginx         = "nginx"
	nginxReplicas = 5
)

// disaster is one Kubernetes cluster over a datacenter and two cloud regions.
type disaster struct {
	layout
	onprem     *site
	cloud, all []*site
	// leaders are the identities of the controller manager and the scheduler on premises, by program.
	leaders map[string]string
	// readySince is the time at which each node in the cloud became ready.
	readySince map[string]time.Time
	stopProbes []func()
}

// TestDisaster takes the datacenter away while all leaders are there, and brings it back (docs/testing.md).
func TestDisaster(t *testing.T) {
	l := readLayout(t)
	sites := newSites(t, l)
	d := &disaster{layout: l, onprem: sites[0], cloud: sites[1:], all: sites}
	// No subtests: the programs that a step starts would end with it.
	step := func(name string, run func(*testing.T)) {
		t.Helper()
		began := time.Now()
		run(t)
		if t.Failed() {
			t.FailNow()
		}
		t.Logf("%s: %s", name, time.Since(began).Round(100*time.Millisecond))
	}
	step("the control plane starts in three sites", d.start)
	step("nginx runs on premises", d.deploy)
	step("all sites write", d.startProbes)
	step("the datacenter is lost, and the cloud writes", d.lose)
	acknowledged, _ := d.onprem.probe.counts()
	step("the nodes on premises turn NotReady", d.nodesTurnNotReady)
	step("nginx runs in the cloud", func(t *testing.T) { d.waitForNginx(t, d.cloud...) })
	// One answer may have been on its way.
	if now, _ := d.onprem.probe.counts(); now > acknowledged+1 {
		t.Fatalf("the lost datacenter acknowledged %d writes", now-acknowledged)
	}
	step("the datacenter returns", d.restore)
	step("new pods run on premises again", d.replacePods)
	step("no acknowledged write is missing", d.verify)
}

// start lets the programs on premises win their elections before the others start.
func (d *disaster) start(t *testing.T) {
	request(t, "lead")
	for _, s := range d.all {
		s.launchServer(t)
	}
	d.onprem.waitReady(t)
	for _, m := range d.Machines {
		d.onprem.createNode(t.Context(), t, m.Name, m.Site)
	}
	d.onprem.startOthers(t)
	d.leaders = d.currentLeaders(t)
	for _, s := range d.cloud {
		s.waitReady(t)
		s.startOthers(t)
	}
	d.onprem.waitForNodes(t.Context(), t, len(d.Machines))
}

func (d *disaster) currentLeaders(t *testing.T) map[string]string {
	leaders := map[string]string{}
	for _, program := range []string{"kube-controller-manager", "kube-scheduler"} {
		leaders[program] = d.onprem.leaseHolder(t, program)
	}
	return leaders
}

func (d *disaster) deploy(t *testing.T) {
	pod := template(nginx)
	pod.Spec.Containers[0].Image = nginx
	pod.Spec.Affinity = &core.Affinity{NodeAffinity: &core.NodeAffinity{
		PreferredDuringSchedulingIgnoredDuringExecution: []core.PreferredSchedulingTerm{{
			Weight: 100,
			Preference: core.NodeSelectorTerm{MatchExpressions: []core.NodeSelectorRequirement{
				{Key: "site", Operator: core.NodeSelectorOpIn, Values: []string{d.onprem.name}},
			}},
		}},
	}}
	w := d.onprem.user(t, nginx)
	w.createNamespace(t, nginx)
	w.deploy(t, pod, nginxReplicas)
	d.waitForNginx(t, d.onprem)
}

func (d *disaster) startProbes(t *testing.T) {
	for _, s := range d.all {
		d.stopProbes = append(d.stopProbes, s.startProbe(t))
		s.acceptsWrites(t)
	}
}

// lose takes the members away first, so that writes through the kube-apiserver on premises are in flight.
func (d *disaster) lose(t *testing.T) {
	d.readySince = d.cloudReadySince(t)
	if now := d.currentLeaders(t); !maps.Equal(now, d.leaders) {
		t.Fatalf("the leaders have left the datacenter too early: %v, before %v", now, d.leaders)
	}
	request(t, "lead")
	request(t, "lose")
	if !d.IsCut {
		d.onprem.endOthers()
		d.onprem.apiserver.kill(t)
	}
	for _, s := range d.cloud {
		s.acceptsWrites(t)
	}
}

func (d *disaster) cloudReadySince(t *testing.T) map[string]time.Time {
	nodes, err := d.cloud[0].client.CoreV1().Nodes().List(t.Context(),
		meta.ListOptions{LabelSelector: "site!=" + d.onprem.name})
	if err != nil {
		t.Fatal(err)
	}
	since := map[string]time.Time{}
	for _, node := range nodes.Items {
		since[node.Name] = readiness(&node).LastTransitionTime.Time
	}
	return since
}

func (d *disaster) nodesTurnNotReady(t *testing.T) {
	for _, m := range d.onprem.machines {
		eventually(t, stepTimeout, m.Name+" is NotReady", func() error {
			node, err := d.cloud[0].client.CoreV1().Nodes().Get(t.Context(), m.Name, meta.GetOptions{})
			if err == nil && readiness(node).Status != core.ConditionUnknown {
				return fmt.Errorf("its condition Ready is %s", readiness(node).Status)
			}
			return err
		})
	}
}

// waitForNginx waits until all replicas run in these sites, and are the only ready endpoints of the Service.
func (d *disaster) waitForNginx(t *testing.T, sites ...*site) {
	t.Helper()
	var machines []machine
	for _, s := range sites {
		machines = append(machines, s.machines...)
	}
	client := sites[0].client
	eventually(t, stepTimeout, "nginx has moved", func() error {
		pods, err := client.CoreV1().Pods(nginx).List(t.Context(), meta.ListOptions{})
		if err != nil {
			return err
		}
		running := map[string]string{}
		for _, pod := range pods.Items {
			isThere := slices.ContainsFunc(machines, func(m machine) bool { return m.Name == pod.Spec.NodeName })
			if isThere && pod.DeletionTimestamp == nil && pod.Status.Phase == core.PodRunning {
				running[pod.Name] = pod.Status.PodIP
			}
		}
		endpoints, err := client.DiscoveryV1().EndpointSlices(nginx).List(t.Context(), meta.ListOptions{})
		if err != nil {
			return err
		}
		if ready := readyEndpoints(endpoints); len(running) != nginxReplicas || !maps.Equal(ready, running) {
			return fmt.Errorf("running on the expected nodes: %v; ready endpoints: %v", running, ready)
		}
		return nil
	})
}

// readyEndpoints returns addresses by the name of their pod.
func readyEndpoints(list *discovery.EndpointSliceList) map[string]string {
	ready := map[string]string{}
	for _, slice := range list.Items {
		for _, endpoint := range slice.Endpoints {
			if *endpoint.Conditions.Ready {
				ready[endpoint.TargetRef.Name] = endpoint.Addresses[0]
			}
		}
	}
	return ready
}

// restore brings the datacenter back. After a cut, its kube-apiserver must recover without a restart.
func (d *disaster) restore(t *testing.T) {
	d.onprem.endOthers()
	request(t, "restore")
	if !d.IsCut {
		d.onprem.launchServer(t)
	}
	d.onprem.waitReady(t)
	d.onprem.startOthers(t)
	d.onprem.waitForNodes(t.Context(), t, len(d.Machines))
	d.onprem.acceptsWrites(t)
}

// replacePods waits until the evicted pods are gone, and deletes the ones in the cloud.
func (d *disaster) replacePods(t *testing.T) {
	pods := d.onprem.client.CoreV1().Pods(nginx)
	eventually(t, stepTimeout, "the evicted pods are gone", func() error {
		list, err := pods.List(t.Context(), meta.ListOptions{})
		if err != nil {
			return err
		}
		for _, pod := range list.Items {
			if pod.DeletionTimestamp != nil {
				// A restarted kwok overlooks pods that it listed before it held their node, until they change.
				patch := fmt.Appendf(nil, `{"metadata":{"annotations":{"seen":%q}}}`, pod.ResourceVersion)
				_, err := pods.Patch(t.Context(), pod.Name, types.MergePatchType, patch, meta.PatchOptions{})
				return fmt.Errorf("%s is terminating (error of the patch: %v)", pod.Name, err)
			}
		}
		return nil
	})
	// The scheduler in the cloud must see the nodes without their taints.
	for _, s := range d.cloud {
		s.waitForNodes(t.Context(), t, len(d.Machines))
	}
	if err := pods.DeleteCollection(t.Context(), meta.DeleteOptions{}, meta.ListOptions{}); err != nil {
		t.Fatal(err)
	}
	d.waitForNginx(t, d.onprem)
}

// verify reads the writes of each site through every site, and compares the members' stores.
func (d *disaster) verify(t *testing.T) {
	for _, stop := range d.stopProbes {
		stop()
	}
	for _, writer := range d.all {
		for _, reader := range d.all {
			writer.probe.verify(t, reader.user(t, writer.name))
		}
		acknowledged, failed := writer.probe.counts()
		t.Logf("%s: %d writes acknowledged, %d failed, longest gap %s", writer.name, acknowledged, failed,
			writer.probe.longestGap.Round(time.Millisecond))
	}
	request(t, "compare")
	if now := d.cloudReadySince(t); !maps.EqualFunc(now, d.readySince, time.Time.Equal) {
		t.Errorf("a node in the cloud was not always ready: since %v, before the loss since %v", now, d.readySince)
	}
}
