# Vagrant looks up a machine's name as the prefix of a machine ID first, in all of the user's projects. b1 to b9 are
# hexadecimal, so even a plain `vagrant destroy` could act on another machine whose random ID begins like that.

module SwarmpyLab
  module NamesBeforeIds
    def get(id)
      super unless id.to_s.match?(/\Ab[1-9]\z/)
    end
  end
end

Vagrant::MachineIndex.prepend(SwarmpyLab::NamesBeforeIds)
