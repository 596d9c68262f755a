# A swarmpy cluster of virtual machines, on libvirt or VirtualBox. See docs/how-to/vagrant.md.
#
#   vagrant up                                          3 managers (m1, m2, m3) and 2 workers (w1, w2)
#   SWARMPY_MANAGERS=1 SWARMPY_WORKERS=2 vagrant up     settings are environment variables: vagrant/settings.rb

require_relative "vagrant/settings"
require_relative "vagrant/machine_names"
require_relative "vagrant/plugin"

lab = SwarmpyLab::Settings.new(ENV)

Vagrant.configure("2") do |config|
  config.vm.box = lab.box
  config.vm.boot_timeout = 900

  # rsync works with every provider and needs neither NFS nor guest additions.
  config.vm.synced_folder ".", "/vagrant", type: "rsync",
    rsync__exclude: [".git/", ".venv/", ".*_cache/", ".hypothesis/", "__pycache__/"]

  config.vm.provider "libvirt" do |libvirt|
    libvirt.memory = lab.memory
    libvirt.cpus = lab.cpus
  end

  config.vm.provider "virtualbox" do |virtualbox|
    virtualbox.memory = lab.memory
    virtualbox.cpus = lab.cpus
    virtualbox.linked_clone = true
  end

  lab.nodes.each do |node|
    config.vm.define node.name, primary: node == lab.nodes.first do |machine|
      machine.vm.network "private_network", ip: node.address
      machine.vm.provision "install", type: "shell", path: "vagrant/install.sh", args: [node.name, lab.balancer]
      machine.vm.provision "cluster", type: "swarmpy_cluster", lab: lab
    end
  end

  # Machines with neither Docker nor swarmpy, for `swarmpy node add`.
  lab.bare_machines.each do |bare|
    config.vm.define bare.name do |machine|
      machine.vm.network "private_network", ip: bare.address
      machine.vm.synced_folder ".", "/vagrant", disabled: true
      machine.vm.provision "hostname", type: "shell", path: "vagrant/install.sh", args: [bare.name]
    end
  end
end
