# The provisioner "swarmpy_cluster": makes a machine a node of the lab's cluster, by running vagrant/node.sh on it
# and on a manager. It is Ruby because a join token has to get from one machine to another: it passes through
# Vagrant's memory and SSH, and is never written to the host's disk.

require "shellwords"

module SwarmpyLab
  class Error < Vagrant::Errors::VagrantError
    def initialize(text)
      @text = text
      super()
    end

    def error_message
      @text
    end
  end

  class Config < Vagrant.plugin("2", :config)
    attr_accessor :lab
  end

  class Provisioner < Vagrant.plugin("2", :provisioner)
    # Machines are provisioned in parallel threads, and take turns at changing the cluster.
    TURN = Mutex.new
    WAIT_SECONDS = 1800
    POLL_SECONDS = 10
    NO_CLUSTER = 3 # an exit status of node.sh

    def provision
      deadline = Time.now + WAIT_SECONDS
      until member? || TURN.synchronize { enter }
        unless Time.now < deadline && running?(first)
          raise Error, "#{node.name} found no manager to join. Run `vagrant up --provision #{first.name} #{node.name}`."
        end

        @machine.ui.detail("Waiting for #{first.name} to start the cluster...")
        sleep POLL_SECONDS
      end
      TURN.synchronize { deploy_sample }
    end

    private

    def lab
      config.lab
    end

    def node
      lab.nodes.find { |one| one.name == @machine.name.to_s }
    end

    def first
      lab.managers.first
    end

    def member?
      here("is-member").zero?
    end

    # Joins through any manager that is in a cluster, so that the first one can be re-created, too.
    def enter
      (lab.managers - [node]).each do |manager|
        status, output = on(manager, "admit", node.name, node.role)
        next if status == NO_CLUSTER
        raise Error, "#{manager.name} could not admit #{node.name}:\n#{output}" unless status.zero?

        return must("join", node.address, manager.address, output.strip)
      end
      node == first && must("init", node.address, "#{lab.heartbeat}s")
    end

    # The machine that completes the cluster has the sample service created, so that its replicas spread out.
    def deploy_sample
      lab.managers.each do |manager|
        status, output = on(manager, "sample", lab.nodes.size.to_s, manager.address)
        next if status == NO_CLUSTER
        raise Error, "The sample service could not be created:\n#{output}" unless status.zero?

        return output.each_line { |line| @machine.ui.success(line.chomp) }
      end
    end

    def command(words)
      Shellwords.join(["bash", "/vagrant/vagrant/node.sh", *words])
    end

    # Without Vagrant's error check, whose message would quote the command with its token.
    def here(*words)
      @machine.communicate.sudo(command(words), error_check: false) do |_stream, data|
        data.each_line { |line| @machine.ui.detail(line.chomp) }
      end
    end

    def must(*words)
      here(*words).zero? or raise Error, "`swarmpy #{words.first}` failed on #{node.name}; its message is above."
    end

    def machine_of(other)
      @machine.env.machine(other.name.to_sym, @machine.provider_name)
    end

    def running?(other)
      machine_of(other).provider.state.id == :running
    end

    # Runs node.sh on a manager, and returns the exit status and the output. Another thread may be using that
    # machine's communicator, so this is a connection of its own.
    def on(manager, *words)
      info = running?(manager) && machine_of(manager).ssh_info
      return [NO_CLUSTER, ""] unless info

      options = ["BatchMode=yes", "IdentitiesOnly=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=#{File::NULL}",
                 "LogLevel=ERROR", "ConnectTimeout=60", *("ProxyCommand=#{info[:proxy_command]}" if info[:proxy_command])]
      result = Vagrant::Util::Subprocess.execute(
        "ssh", "-n", "-F", File::NULL, "-p", info[:port].to_s, "-l", info[:username],
        *options.flat_map { |option| ["-o", option] }, *info[:private_key_path].flat_map { |key| ["-i", key] },
        info[:host], "sudo #{command(words)}"
      )
      not_ready = [127, 255].include?(result.exit_code) # not synced yet, or not booted
      [not_ready ? NO_CLUSTER : result.exit_code, result.exit_code.zero? ? result.stdout : result.stderr]
    end
  end

  class Plugin < Vagrant.plugin("2")
    name "swarmpy_cluster"
    config(:swarmpy_cluster, :provisioner) { Config }
    provisioner(:swarmpy_cluster) { Provisioner }
  end
end
