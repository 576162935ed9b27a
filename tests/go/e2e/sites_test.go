package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// layout is what the program `disaster` (tests/src/bin/disaster.rs) passes in TEST_DISASTER.
type layout struct {
	// Machines lists the machines on premises first. Each runs a member of dqlited.
	Machines []machine
	// Certificates is the directory that `dqlited cert client kube-apiserver` has written.
	Certificates string
	Logs         string
	// IsCut says that the datacenter keeps running while it is lost.
	IsCut bool
}

type machine struct {
	Name, Site, Address string
	// Namespace is the path of its network namespace.
	Namespace string
}

func readLayout(t *testing.T) layout {
	t.Helper()
	text := os.Getenv("TEST_DISASTER")
	if text == "" {
		t.Skip("is run by the program `disaster`")
	}
	var l layout
	if err := json.Unmarshal([]byte(text), &l); err != nil {
		t.Fatal(err)
	}
	return l
}

// request has the program `disaster` act on the members, and waits until that is done. Standard input is a socket
// to that program.
func request(t *testing.T, action string) {
	t.Helper()
	if _, err := fmt.Fprintln(os.Stdin, action); err != nil {
		t.Fatal(err)
	}
	if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
		t.Fatalf("%s: %v", action, err)
	}
}

// site is a control plane on the first machine of a site. It uses only the members of that site, and its kwok
// simulates only the nodes there.
type site struct {
	*plane
	name     string
	machines []machine
	probe    *probe
}

// newSites prepares all sites, in the order of their machines. It starts nothing.
func newSites(t *testing.T, l layout) []*site {
	t.Helper()
	var sites []*site
	var addresses []net.IP
	for i, m := range l.Machines {
		if i == 0 || m.Site != l.Machines[i-1].Site {
			sites = append(sites, &site{name: m.Site, probe: newProbe()})
			addresses = append(addresses, net.ParseIP(m.Address))
		}
		last := sites[len(sites)-1]
		last.machines = append(last.machines, m)
	}
	shared := newCredentials(t, addresses...)
	for number, s := range sites {
		var servers []string
		for _, m := range s.machines {
			servers = append(servers, "https://"+m.Address+":2379")
		}
		s.plane = &plane{
			credentials: shared.forAnotherPlane(t),
			logs:        filepath.Join(l.Logs, s.name),
			ports:       freePorts(t, 4),
			servers:     strings.Join(servers, ","),
			compaction:  2 * compactionInterval,
			launcher:    []string{"nsenter", "--net=" + s.machines[0].Namespace},
			flags:       s.programFlags(l.Certificates, number),
		}
		if err := os.Mkdir(s.logs, 0o700); err != nil {
			t.Fatal(err)
		}
		s.prepareClients(t, s.machines[0].Address)
	}
	return sites
}

// programFlags binds the programs to this site, and shortens the six minutes after which pods leave a lost node.
// The timers of leader election keep their defaults.
func (s *site) programFlags(certificates string, number int) map[string][]string {
	return map[string][]string{
		"kube-apiserver": {
			"--bind-address=" + s.machines[0].Address,
			"--advertise-address=" + s.machines[0].Address,
			"--etcd-cafile=" + filepath.Join(certificates, "ca.crt"),
			"--etcd-certfile=" + filepath.Join(certificates, "kube-apiserver.crt"),
			"--etcd-keyfile=" + filepath.Join(certificates, "kube-apiserver.key"),
			"--default-unreachable-toleration-seconds=2",
		},
		"kube-controller-manager": {
			"--node-monitor-grace-period=12s", "--node-monitor-period=1s", "--node-eviction-rate=10",
		},
		"kwok": {
			"--manage-nodes-with-label-selector=site=" + s.name,
			"--node-lease-duration-seconds=8",
			fmt.Sprintf("--cidr=10.244.%d.1/24", number),
		},
	}
}

// user works in a namespace through the kube-apiserver of this site.
func (s *site) user(t *testing.T, namespace string) *work {
	return &work{plane: s.plane, ctx: t.Context(), namespace: namespace}
}

// startProbe writes to the namespace with the name of this site, until the returned function is called.
func (s *site) startProbe(t *testing.T) (stop func()) {
	t.Helper()
	w := s.user(t, s.name)
	w.createNamespace(t, s.name)
	ctx, cancel := context.WithCancel(w.ctx)
	var running sync.WaitGroup
	running.Go(func() { s.probe.run(ctx, w, 0) })
	return func() {
		cancel()
		running.Wait()
	}
}

// acceptsWrites waits for more acknowledgements than can have been in flight.
func (s *site) acceptsWrites(t *testing.T) {
	t.Helper()
	acknowledged, _ := s.probe.counts()
	s.probe.reach(t, s.name+" accepts writes", acknowledged+5)
}

// endOthers kills the controller manager, the scheduler and kwok, unless they have exited after losing their lease.
func (s *site) endOthers() {
	for _, program := range s.others {
		program.wanted.Store(true)
		program.signal(syscall.SIGKILL)
		<-program.exited
	}
	s.others = nil
}

// leaseHolder waits until an instance of the program leads, and returns its identity.
func (s *site) leaseHolder(t *testing.T, program string) (holder string) {
	t.Helper()
	eventually(t, stepTimeout, program+" has a leader", func() error {
		lease, err := s.client.CoordinationV1().Leases(meta.NamespaceSystem).Get(t.Context(), program, meta.GetOptions{})
		if err == nil {
			holder = *lease.Spec.HolderIdentity
		}
		return err
	})
	return holder
}
