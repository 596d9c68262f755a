# The lab's settings, from environment variables. Keep them set for every vagrant command.

module SwarmpyLab
  Node = Struct.new(:name, :role, :address)

  class Settings
    attr_reader :box, :memory, :cpus, :balancer, :heartbeat, :nodes, :bare_machines

    def initialize(env)
      @env = env
      @box = text("SWARMPY_BOX", "debian/bookworm64", /\A\S+\z/, "the name of a Debian or Ubuntu box")
      @balancer = text("SWARMPY_BALANCER", "ipvs", /\A(ipvs|nftables|auto)\z/, "ipvs, nftables or auto")
      @heartbeat = number("SWARMPY_HEARTBEAT", 5, 1..3600)
      @memory = number("SWARMPY_MEMORY", 1024, 512..1_048_576)
      @cpus = number("SWARMPY_CPUS", 1, 1..256)
      # VirtualBox allows host-only networks in 192.168.56.0/21 only, unless it is configured otherwise.
      byte = /25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d/
      subnet = text("SWARMPY_SUBNET", "192.168.56.0/24", %r{\A((#{byte})\.){3}0/24\z}, "a /24 such as 192.168.57.0/24")
      prefix = subnet.delete_suffix(".0/24")
      managers = 1..number("SWARMPY_MANAGERS", 3, 1..9)
      workers = 1..number("SWARMPY_WORKERS", 2, 0..50)
      @nodes = managers.map { |n| Node.new("m#{n}", "manager", "#{prefix}.#{10 + n}") } +
               workers.map { |n| Node.new("w#{n}", "worker", "#{prefix}.#{20 + n}") }
      @bare_machines = (1..number("SWARMPY_BARE", 0, 0..9)).map { |n| Node.new("b#{n}", nil, "#{prefix}.#{100 + n}") }
    end

    def managers
      nodes.select { |node| node.role == "manager" }
    end

    private

    def text(name, default, pattern, expected)
      value = @env.fetch(name, "").strip
      return default if value.empty?
      return value if pattern.match?(value)

      abort "#{name} is #{value.inspect}, but it must be #{expected}."
    end

    def number(name, default, range)
      expected = "a whole number from #{range.min} to #{range.max}"
      value = text(name, default, /\A\d+\z/, expected).to_i
      range.cover?(value) ? value : abort("#{name} is #{value}, but it must be #{expected}.")
    end
  end
end
