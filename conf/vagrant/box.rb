# The box and the resources of a guest, for both labs. See docs/vagrant.md.

CLOUD = "https://dl.rockylinux.org/pub/rocky/9/images/x86_64"
BOX_URLS = {
  "libvirt" => "#{CLOUD}/Rocky-9-Vagrant-Libvirt.latest.x86_64.box",
  "virtualbox" => "#{CLOUD}/Rocky-9-Vagrant-Vbox.latest.x86_64.box"
}.freeze

def number_setting(name, default, range)
  value = Integer(ENV.fetch(name, default), exception: false)
  range.cover?(value) ? value : abort("#{name} must be a number from #{range.min} to #{range.max}")
end

def configure_box(config)
  cpus = number_setting("WEFT_CPUS", 2, 1..256)
  memory = number_setting("WEFT_MEMORY", 1024, 512..1_048_576)

  config.vm.box = ENV.fetch("WEFT_BOX") { ENV.fetch("WEFT_BOX_URL", "weft/rocky-9") }
  config.vm.box_url = ENV["WEFT_BOX_URL"] if ENV.key?("WEFT_BOX")
  config.vm.box_check_update = false
  config.vm.synced_folder ".", "/vagrant", disabled: true

  BOX_URLS.each do |name, url|
    config.vm.provider name do |provider, override|
      provider.cpus = cpus
      provider.memory = memory
      override.vm.box_url = url unless ENV.key?("WEFT_BOX") || ENV.key?("WEFT_BOX_URL")
    end
  end
end
